#!/usr/bin/env bash
# The mock cluster of librdkafka 2.16.0 (confluent-kafka 2.16.2, Python) accepts transactions without their guarantees.
#
# Needs:    Python 3 with venv.
# Expected: a committed transaction stores the offsets that were sent to it. A read_committed consumer skips aborted
#           records. A producer is fenced once another one has initialized the same transactional.id.
# Seen:     every call succeeds, but the group has no offset, the aborted record is delivered, and the replaced producer
#           still commits. So a correct exactly-once service repeats its input when a test restarts it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile confluent-kafka==2.16.2

cat >main.py <<'PY'
from confluent_kafka import Consumer, Producer, TopicPartition, libversion

host = Producer({"test.mock.num.brokers": 1, "log_level": 0})
broker, = host.list_topics(timeout=30).brokers.values()
common = {"bootstrap.servers": f"{broker.host}:{broker.port}", "log_level": 0}
print(f"librdkafka {libversion()[0]}")

def consumer(group, topic):
    c = Consumer({**common, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False,
                  "isolation.level": "read_committed"})
    c.subscribe([topic])
    return c

def producer():
    p = Producer({**common, "transactional.id": "billing"})
    p.init_transactions(30)
    return p

def begin(p, value):
    p.begin_transaction()
    p.produce("invoices", value, partition=0)
    p.flush(30)

host.produce("orders", "order", partition=0)
host.flush(30)
billing = consumer("billing", "orders")
done = [TopicPartition("orders", 0, billing.poll(60).offset() + 1)]

# The first attempt is aborted. The second one commits, together with the order's offset.
first = producer()
begin(first, "aborted")
first.abort_transaction(30)
begin(first, "committed")
first.send_offsets_to_transaction(done, billing.consumer_group_metadata(), 30)
first.commit_transaction(30)
print(f"the transaction stores an offset: {billing.committed([TopicPartition('orders', 0)], 30)[0].offset >= 0}")

# For comparison, the consumer commits the same offset itself.
billing.commit(offsets=done, asynchronous=False)
print(f"a plain commit stores an offset: {billing.committed([TopicPartition('orders', 0)], 30)[0].offset >= 0}")

# A second producer replaces the first one, which continues.
second = producer()
begin(first, "from the replaced producer")
first.commit_transaction(30)

reader = consumer("mail", "invoices")
print(f"read_committed gets: {[message.value().decode() for message in reader.consume(3, 60)]}")
reader.close()
billing.close()
PY
seen=$(venv/bin/python main.py)
want="librdkafka 2.16.0
the transaction stores an offset: False
a plain commit stores an offset: True
read_committed gets: ['aborted', 'committed', 'from the replaced producer']"

printf 'expected: the transaction stores its offset, the replaced producer fails, and only one record is read\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
