#!/usr/bin/env bash
# sqs-fargate-listener 0.1.1 (Python) cancels a failed message's backoff if a later message of its batch is slow.
#
# Needs:    Python 3 with venv.
# Expected: with a backoff of 600 s, a failed message is not retried for ten minutes.
# Seen:     in per-message mode, the backoff is set as the message's visibility timeout, but its heartbeat runs until
#           the whole batch is done. The next heartbeat replaces the 600 s with the normal timeout, here 4 s. SQS is
#           simulated by moto.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  sqs-fargate-listener==0.1.1 moto==5.2.7 boto3==1.45.11 botocore==1.45.11
cat >main.py <<'PY'
import threading, time
import boto3
from moto import mock_aws
from sqs_fargate_listener.core import SqsListenerEngine

def scenario(name, seconds):
    client = {'region_name': 'us-east-1'}
    sqs = boto3.client('sqs', **client)
    url = sqs.create_queue(QueueName=name)['QueueUrl']
    for body in ('limited', 'other'):
        sqs.send_message(QueueUrl=url, MessageBody=body)

    # The first message of the batch fails, and the second takes the given time.
    failed, retried = threading.Event(), threading.Event()
    def handle(message):
        if message.body == 'other':
            time.sleep(seconds)
            return True
        (retried if failed.is_set() else failed).set()
        return False

    listener = SqsListenerEngine(
        url, handle, mode='per_message', worker_threads=1, wait_time=1, visibility_secs=4,
        retry_backoff=True, retry_backoff_base=600, client_kwargs=client)
    listener.start()
    assert failed.wait(30)
    print(f'second message is {name}: the first is retried within 20 s: {retried.wait(20)}')
    listener.stop_event.set()

with mock_aws():
    scenario('fast', 0)
    scenario('slow', 5)
PY
seen=$(timeout 120 env LOG_LEVEL=ERROR venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='second message is fast: the first is retried within 20 s: False
second message is slow: the first is retried within 20 s: True'

printf 'expected: neither failed message is retried within 20 s\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
