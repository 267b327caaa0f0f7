#!/usr/bin/env bash
# moto 5.2.7 (Python, fake of AWS) deduplicates a message in an SQS FIFO queue only until a worker deletes it.
#
# Needs:    Python 3 with venv.
# Expected: as SQS documents, a deduplication ID counts for five minutes, even if its message has been deleted.
# Seen:     a new message is compared only with those that are still in the queue. So a producer's retry is dropped if
#           the worker is slow, and runs the job again if the worker has already finished.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile moto==5.2.7 boto3==1.45.8 botocore==1.45.8

cat >main.py <<'PY'
import boto3
from moto import mock_aws

def send(queue):
    sqs.send_message(QueueUrl=queue, MessageBody="invoice 7", MessageGroupId="billing", MessageDeduplicationId="7")

def work(queue):
    done = []
    while messages := sqs.receive_message(QueueUrl=queue).get("Messages"):
        done.append(messages[0]["Body"])
        sqs.delete_message(QueueUrl=queue, ReceiptHandle=messages[0]["ReceiptHandle"])
    return done

with mock_aws():
    sqs = boto3.client("sqs", region_name="us-east-1")

    # The producer retries before the worker runs.
    queue = sqs.create_queue(QueueName="slow.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    send(queue)
    send(queue)
    print(f"slow worker: {work(queue)}")

    # The worker finishes between the first attempt and the retry.
    queue = sqs.create_queue(QueueName="fast.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    send(queue)
    done = work(queue)
    send(queue)
    print(f"fast worker: {done + work(queue)}")
PY
seen=$(venv/bin/python main.py)
want="slow worker: ['invoice 7']
fast worker: ['invoice 7', 'invoice 7']"

printf 'expected: each worker gets the invoice once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
