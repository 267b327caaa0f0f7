#!/usr/bin/env bash
# langgraph-checkpoint-plainredis 0.1.0 (Python, checkpoint store) loses an active workflow's unchanged fields once its
# TTL has elapsed.
#
# Needs:    Debian 12, python3.12 with venv.
# Expected: each write renews the TTL, so only abandoned workflows expire, as the documentation says.
# Seen:     each field has its own key, which is written and given a TTL only when the field changes. An unchanged field
#           expires although new checkpoints refer to it. The latest checkpoint then loads without it, with no error.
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
import os, time
from typing import TypedDict
import redis
from langgraph.graph import START, StateGraph
from langgraph_checkpoint_plainredis import RedisSaver

class Import(TypedDict, total=False):
    source: str
    offset: int

def scenario(ttl):
    builder = StateGraph(Import)
    builder.add_node('advance', lambda state: {'offset': state['offset'] + 1})
    builder.add_edge(START, 'advance')
    store = RedisSaver(redis.Redis(unix_socket_path=os.environ['REDIS_SOCKET']), ttl=ttl)
    graph = builder.compile(checkpointer=store)
    thread = {'configurable': {'thread_id': f'import-{ttl}'}}

    # The source is set once. The offset is checkpointed every second, well within the TTL.
    graph.invoke({'source': 'orders', 'offset': 0}, thread)
    for _ in range(7):
        time.sleep(1)
        graph.invoke({}, thread)

    state = graph.get_state(thread).values
    print(f"TTL of {ttl} s: offset {state['offset']}, source {state.get('source', 'missing')}")

scenario(600)
scenario(5)
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='TTL of 600 s: offset 8, source orders
TTL of 5 s: offset 8, source missing'

printf 'expected: offset 8 and source orders with both TTLs\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
