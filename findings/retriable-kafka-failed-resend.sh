#!/usr/bin/env bash
# retriable-kafka-client 0.7.0 (Python) commits a failed message even if it could not write it to the retry topic.
#
# Needs:    python3.13 with venv.
# Expected: a failed message's offset is committed only after its copy is in the retry topic.
# Seen:     the error of the write is logged, and the offset is committed. The message is never handled again, although
#           it has all of its retries left, and the broker accepts writes again. The broker is a mock.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3.13 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  retriable-kafka-client==0.7.0 confluent-kafka==2.15.1
cat >main.py <<'PY'
import ctypes, glob, threading, time
from concurrent.futures import ThreadPoolExecutor
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from retriable_kafka_client import BaseConsumer, ConsumerConfig, ConsumeTopicConfig

# The broker is librdkafka's mock cluster. Only its C API can inject errors.
lib = ctypes.CDLL(glob.glob('venv/lib/*/site-packages/confluent_kafka.libs/librdkafka*')[0])
lib.rd_kafka_new.restype = lib.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
lib.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
handle = ctypes.c_void_p(lib.rd_kafka_new(0, None, None, 0))
cluster = ctypes.c_void_p(lib.rd_kafka_mock_cluster_new(handle, 1))
address = lib.rd_kafka_mock_cluster_bootstraps(cluster).decode()

def scenario(topic, rejected_writes):
    for name in (topic, f'{topic}-retry'):
        lib.rd_kafka_mock_topic_create(cluster, name.encode(), 1, 1)
    producer = Producer({'bootstrap.servers': address})
    for order in (1, 2):
        producer.produce(topic, f'{{"order": {order}}}')
    producer.flush()

    # The next writes fail as if too few replicas were in sync. 0 is the API key of Produce.
    errors = (ctypes.c_int * rejected_writes)(*[KafkaError.NOT_ENOUGH_REPLICAS] * rejected_writes)
    lib.rd_kafka_mock_push_request_errors_array(cluster, 0, ctypes.c_size_t(rejected_writes), errors)

    # The first call of the handler is rate limited.
    calls, paid = [], []
    def pay(message):
        calls.append(message['order'])
        if len(calls) == 1:
            raise RuntimeError('too many requests')
        paid.append(message['order'])

    # Without librdkafka's own retries, a write fails immediately, and not after five minutes.
    consumer = BaseConsumer(ConsumerConfig(
        kafka_hosts=[address], username='', password='', group_id=topic, target=pay,
        topics=[ConsumeTopicConfig(topic, f'{topic}-retry', fallback_delay=1)],
        additional_settings={'security.protocol': 'PLAINTEXT', 'retries': 0},
    ), ThreadPoolExecutor(1))
    thread = threading.Thread(target=consumer.run, daemon=True)
    thread.start()
    while 2 not in paid:
        time.sleep(0.1)
    time.sleep(8)
    consumer.stop()
    thread.join()

    observer = Consumer({'bootstrap.servers': address, 'group.id': topic})
    committed = observer.committed([TopicPartition(topic, 0)])[0].offset
    _, retries = observer.get_watermark_offsets(TopicPartition(f'{topic}-retry', 0))
    print(f'{topic}: paid {sorted(paid)}, committed offset {committed}, messages in the retry topic: {retries}')

# The package tries a write four times.
scenario('healthy', 0)
scenario('outage', 4)
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='healthy: paid [1, 2], committed offset 2, messages in the retry topic: 1
outage: paid [2], committed offset 2, messages in the retry topic: 0'

printf 'expected: order 1 is paid, or its offset is not committed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
