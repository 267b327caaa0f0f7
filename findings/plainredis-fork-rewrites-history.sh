#!/usr/bin/env bash
# langgraph-checkpoint-plainredis 0.1.0 (Python, checkpoint store) changes a stored checkpoint when a workflow is run
# again from an earlier one.
#
# Needs:    Debian 12, python3.12 with venv.
# Expected: a run from an earlier checkpoint starts a new branch, and the first branch keeps its values, as it does with
#           LangGraph's in-memory store.
# Seen:     each value's key has the field's name and a version counter, but no checkpoint ID. Both branches count the
#           same versions, so the second overwrites the first. The old checkpoint ID then has the new branch's state.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  langgraph-checkpoint-plainredis==0.1.0 langgraph==1.3.6 langgraph-checkpoint==4.4.2 \
  langchain-core==1.9.8 redis==8.2.1
start_redis 0

cat >main.py <<'PY'
import os
from typing import TypedDict
import redis
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph_checkpoint_plainredis import RedisSaver

class Order(TypedDict, total=False):
    quantity: int
    total: int

def scenario(name, store):
    builder = StateGraph(Order)
    builder.add_node('price', lambda order: {'total': order['quantity'] * 10})
    builder.add_edge(START, 'price')
    graph = builder.compile(checkpointer=store)
    thread = {'configurable': {'thread_id': 'order'}}

    # The order is priced, changed, and priced again.
    graph.invoke({'quantity': 1}, thread)
    first = graph.get_state(thread).config
    graph.invoke({'quantity': 2}, thread)
    second = graph.get_state(thread).config
    before = graph.get_state(second).values['total']

    # Another change starts from the first checkpoint. The second is then read again by its ID.
    graph.invoke({'quantity': 50}, first)
    after = graph.get_state(second).values['total']
    print(f'{name}: total in the second checkpoint {before}, after the fork {after}')

scenario('memory', InMemorySaver())
scenario('redis', RedisSaver(redis.Redis(unix_socket_path=os.environ['REDIS_SOCKET'])))
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='memory: total in the second checkpoint 20, after the fork 20
redis: total in the second checkpoint 20, after the fork 500'

printf 'expected: the total stays 20 in both stores\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
