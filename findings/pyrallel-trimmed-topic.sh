#!/usr/bin/env bash
# pyrallel-consumer 1.0.0 (Python) commits nothing if a new group starts on a topic whose oldest records are gone.
#
# Needs:    python3.12 with venv.
# Expected: a new group starts at the earliest offset that the broker still has, and commits what it has handled.
# Seen:     without a committed offset, the tracker of finished records waits for offset 0, which never arrives. All
#           records are handled, but none is committed, even at a graceful stop. So a restart handles them all again.
#           On a topic that still begins at offset 0, the same consumer commits everything.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pyrallel-consumer==1.0.0 confluent-kafka==2.16.2

cat >main.py <<'PY'
import asyncio, logging
from confluent_kafka import Consumer, Producer, TopicPartition
from pyrallel_consumer.config import KafkaConfig
from pyrallel_consumer.consumer import PyrallelConsumer

logging.disable(logging.WARNING)

# librdkafka's mock cluster is the broker.
producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
broker, = producer.list_topics(timeout=30).brokers.values()
address = f"{broker.host}:{broker.port}"
common = {"bootstrap.servers": address, "log_level": 0}

async def run(topic):
    observer = Consumer({**common, "group.id": topic})
    partition = TopicPartition(topic, 0)
    first, end = observer.get_watermark_offsets(partition, timeout=30)
    handled = []

    async def handle(item):
        handled.append(item.offset)

    config = KafkaConfig(BOOTSTRAP_SERVERS=[address], CONSUMER_GROUP=topic, SESSION_TIMEOUT_MS=6000)
    consumer = PyrallelConsumer(config, handle, topic)
    await consumer.start()
    async with asyncio.timeout(60):
        while end - 1 not in handled:
            await asyncio.sleep(0.1)
    await asyncio.sleep(3)
    await consumer.stop()

    offset = observer.committed([partition], timeout=30)[0].offset
    print(f"{topic} has {first} to {end - 1}; handled: {handled}; committed: {offset if offset >= 0 else 'nothing'}")
    observer.close()

# The mock cluster retains 5 MiB of a partition, so it deletes the oldest of the large records.
for topic, size in ("complete", 100), ("trimmed", 900_000):
    for _ in range(8):
        producer.produce(topic, b"x" * size, key="customer", partition=0)
        producer.flush(30)

for topic in "complete", "trimmed", "trimmed":
    asyncio.run(run(topic))
PY
seen=$(venv/bin/python main.py)
want='complete has 0 to 7; handled: [0, 1, 2, 3, 4, 5, 6, 7]; committed: 8
trimmed has 3 to 7; handled: [3, 4, 5, 6, 7]; committed: nothing
trimmed has 3 to 7; handled: [3, 4, 5, 6, 7]; committed: nothing'

printf 'expected: offset 8 is committed on both topics, and the restart handles nothing\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
