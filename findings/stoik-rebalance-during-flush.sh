#!/usr/bin/env bash
# stoik 0.3.0 (Python) drops the messages of partitions that it is assigned during a flush.
#
# Needs:    Python 3 with venv.
# Expected: a worker leaves while another one is writing a batch to its database. The remaining worker takes over the
#           partitions, and stores their messages with its next batch.
# Seen:     during a flush, the loop pauses its partitions and keeps polling, but ignores what the poll returns. The
#           partitions that it is assigned meanwhile are not paused. Their messages are polled, never parsed, and
#           committed. Only the messages that arrive after the flush are stored.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps \
  stoik==0.3.0 confluent-kafka==2.16.2 structlog==26.1.0

cat >main.py <<'PY'
import importlib.util, json, os, signal, sys, threading, time
import structlog
from confluent_kafka import Consumer, Producer, TopicPartition

# stoik's __init__.py imports its database and its query servers, which the loop does not use. This skips that file.
sys.modules["stoik"] = importlib.util.module_from_spec(importlib.util.find_spec("stoik"))
from stoik.buffer import Buffer
from stoik.loop import consume
from stoik.stream.kafka import KafkaStream

structlog.configure(logger_factory=structlog.ReturnLoggerFactory())

# librdkafka's mock cluster is the broker.
producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
broker, = producer.list_topics(timeout=30).brokers.values()
address = f"{broker.host}:{broker.port}"
common = {"bootstrap.servers": address, "log_level": 0}
member = {**common, "session.timeout.ms": 6000, "heartbeat.interval.ms": 500}
producer.list_topics("orders", timeout=30)  # This creates the topic, with four partitions.
observer = Consumer({**common, "group.id": "warehouse"})

def send(order, partition):
    producer.produce("orders", json.dumps({"order": order}), partition=partition)
    producer.flush(30)

def committed(partition):
    return observer.committed([TopicPartition("orders", partition)], timeout=30)[0].offset

class Orders(Buffer):
    def __init__(self):
        super().__init__()
        self.rows = []

    def add(self, value):
        self.rows.append(value["order"])
        self._count += 1

buffer, stored = Orders(), []
flushing, database_answers = threading.Event(), threading.Event()

def flush():
    flushing.set()
    database_answers.wait()
    stored.extend(buffer.rows)
    buffer.rows, buffer._count = [], 0

def wait_for(condition):
    deadline = time.time() + 40
    while not condition() and time.time() < deadline:
        time.sleep(0.2)

def scenario():
    # Another member of the group owns two of the partitions.
    other = Consumer({**member, "group.id": "warehouse"})
    other.subscribe(["orders"])
    while len(other.assignment()) != 2:
        other.poll(0.2)
    theirs = {p.partition for p in other.assignment()}
    moved, kept = min(theirs), min({0, 1, 2, 3} - theirs)

    # It leaves during the slow flush of order 1, and three orders arrive on one of its partitions.
    send(1, kept)
    flushing.wait()
    wait_for(lambda: committed(kept) == 1)  # Otherwise, the rebalance could repeat order 1.
    other.close()
    for order in 2, 3, 4:
        send(order, moved)
    wait_for(lambda: committed(moved) == 3)
    print(f"during the flush, the moved partition is committed at {committed(moved)}")

    # The flush succeeds, and one more order arrives on that partition.
    database_answers.set()
    time.sleep(3)
    send(5, moved)
    wait_for(lambda: 5 in stored)
    os.kill(os.getpid(), signal.SIGTERM)

stream = KafkaStream(address, "warehouse", consumer_config=member)
stream.subscribe(["orders"])
threading.Thread(target=scenario, daemon=True).start()
consume(stream, buffer, None, buffer.add, flush, max_batch=1)
print(f"stored after a graceful stop: {stored}")
observer.close()
PY
seen=$(venv/bin/python main.py)
want='during the flush, the moved partition is committed at 3
stored after a graceful stop: [1, 5]'

printf 'expected: orders 1 to 5 are stored\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
