#!/usr/bin/env bash
# mockafka-py 0.2.3 (Python) commits all that a consumer has fetched from a partition, and for every group. The
# reference is confluent-kafka 2.16.2 with librdkafka's mock cluster, not a Kafka broker.
#
# Needs:    Python 3 with venv.
# Expected: commit(message) commits up to that message, and only for the consumer's group.
# Seen:     a consumer fetches three orders, commits the first, and stops. Its successor skips the other two, and a new
#           group skips all three.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile mockafka-py==0.2.3 confluent-kafka==2.16.2 \
  aiokafka==0.12.0

cat >main.py <<'PY'
from confluent_kafka import Consumer, Producer
from mockafka import FakeAdminClientImpl, FakeConsumer, FakeProducer
from mockafka.admin_client import NewTopic

real = Producer({"test.mock.num.brokers": 1, "log_level": 0})
[broker] = real.list_topics(timeout=30).brokers.values()
FakeAdminClientImpl().create_topics([NewTopic("orders", num_partitions=1)])

def fetch(consumer_class, group, count):
    consumer = consumer_class({
        "bootstrap.servers": f"{broker.host}:{broker.port}", "group.id": group, "session.timeout.ms": 6000,
        "enable.auto.commit": False, "auto.offset.reset": "earliest",
    })
    consumer.subscribe(["orders"])
    return consumer, consumer.consume(count, timeout=60)

for name, producer, consumer_class in [("librdkafka", real, Consumer), ("mockafka", FakeProducer(), FakeConsumer)]:
    for order in [b"1", b"2", b"3", b"4"]:
        producer.produce("orders", value=order, partition=0)
    producer.flush()

    # A consumer fetches three orders, and stops after it has handled the first one.
    consumer, batch = fetch(consumer_class, "billing", 3)
    assert len(batch) == 3
    consumer.commit(message=batch[0], asynchronous=False)
    consumer.close()

    # Its successor starts, and then a consumer in a new group.
    for group in ["billing", "shipping"]:
        consumer, [message] = fetch(consumer_class, group, 1)
        print(f"{name}: {group} starts at order {int(message.value())}")
        consumer.close()
PY
seen=$(venv/bin/python main.py)
want="librdkafka: billing starts at order 2
librdkafka: shipping starts at order 1
mockafka: billing starts at order 4
mockafka: shipping starts at order 4"

printf 'expected: billing starts at order 2, and shipping at order 1\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
