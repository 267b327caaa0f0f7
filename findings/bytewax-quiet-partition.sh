#!/usr/bin/env bash
# bytewax 0.21.1 (Python, stream processing) loses the records of a quiet Kafka partition across a restart, although
# recovery is enabled. The broker is librdkafka's mock cluster.
#
# Needs:    Python 3.11 with venv.
# Expected: a dataflow that first started at OFFSET_END resumes every partition where it has stopped.
# Seen:     until a partition delivers a record, its snapshot holds OFFSET_END itself, not the offset that it stood for.
#           A restart seeks to the new end, and silently skips what has arrived there in between.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile bytewax==0.21.1 confluent-kafka==2.16.2
mkdir recovery
venv/bin/python -m bytewax.recovery recovery 1

cat >shipping.py <<'PY'
import os
from bytewax import operators
from bytewax.connectors.kafka import KafkaSource
from bytewax.dataflow import Dataflow
from confluent_kafka import OFFSET_END

flow = Dataflow("shipping")
orders = operators.input("orders", flow, KafkaSource([os.environ["BROKER"]], ["orders"], starting_offset=OFFSET_END))
operators.inspect("ship", orders, lambda _, record: print(record.value.decode(), flush=True))
print("loaded", flush=True)
PY
cat >main.py <<'PY'
import contextlib, os, subprocess, sys, time
from confluent_kafka import Producer

producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
[broker] = producer.list_topics("orders").brokers.values()
os.environ["BROKER"] = f"{broker.host}:{broker.port}"

def send(*orders):
    for order in orders:
        producer.produce("orders", order, partition=0 if order.startswith("busy") else 1)
    producer.flush()

@contextlib.contextmanager
def running(name):
    command = [sys.executable, "-m", "bytewax.run", "shipping:flow", "-r", "recovery", "-s", "1", "-b", "0"]
    worker = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        assert worker.stdout.readline() == "loaded\n"
        time.sleep(10)
        yield
        time.sleep(5)
    finally:
        worker.kill()
        worker.wait()
    print(f"{name}:", *sorted(worker.stdout.read().split()))

# Both partitions have a history, but only one gets an order during the first run. Snapshots are taken each second.
send("busy-old", "quiet-old")
with running("first run"):
    send("busy-1")

# Each partition gets one order while the service is down, and one after it is back.
send("busy-2", "quiet-2")
with running("second run"):
    send("busy-3", "quiet-3")
PY
seen=$(venv/bin/python main.py)
want='first run: busy-1
second run: busy-2 busy-3 quiet-3'

printf 'expected: the second run handles both busy-2 and quiet-2\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
