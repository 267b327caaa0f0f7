#!/usr/bin/env bash
# kinesis-python 0.2.1 (Python, Kinesis consumers with checkpoints in DynamoDB) loses records when one checkpoint fails
# during a backlog. Here moto stands in for AWS, and the script throttles one write, with boto3's own retries disabled.
#
# Needs:    Python 3.11 with venv.
# Expected: a failed checkpoint can repeat records, but skips none.
# Seen:     the consumer abandons the rest of the batch, and stops the shard's reader, so that a new reader can start at
#           the last checkpoint. But it still handles the batches that the old reader has queued, and their checkpoints
#           move past the abandoned records. Those are never handled, even after a restart. If no later batch is queued,
#           nothing is lost.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile kinesis-python==0.2.1 offspring==0.1.1 \
  boto3==1.45.11 botocore==1.45.11 'moto[dynamodb]==5.2.7' flask==3.1.3 flask-cors==6.1.0

cat >aws.py <<'PY'
import logging, pathlib
from moto.server import create_backend_app
from werkzeug import Response, serving

logging.disable(logging.WARNING)
kinesis, dynamodb = create_backend_app("kinesis"), create_backend_app("dynamodb")
throttle = pathlib.Path("throttle")

def serve(request, respond):
    target = request["HTTP_X_AMZ_TARGET"]
    if target.endswith(".UpdateItem") and throttle.exists():
        throttle.unlink()
        return Response('{"__type": "ProvisionedThroughputExceededException"}', 400)(request, respond)
    return (kinesis if target.startswith("Kinesis") else dynamodb)(request, respond)

server = serving.make_server("127.0.0.1", 0, serve, threaded=True)
print(server.port, flush=True)
server.serve_forever()
PY
venv/bin/python aws.py >port &
until [[ -s port ]]; do kill -0 $!; sleep 0.1; done
AWS_ENDPOINT_URL=http://127.0.0.1:$(<port)
export AWS_ENDPOINT_URL AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=us-east-1
export AWS_MAX_ATTEMPTS=1

cat >main.py <<'PY'
import logging, pathlib, signal, time
import boto3
from kinesis.consumer import KinesisConsumer
from kinesis.state import DynamoDB

logging.disable(logging.ERROR)
kinesis = boto3.client("kinesis")
boto3.client("dynamodb").create_table(
    TableName="state", BillingMode="PAY_PER_REQUEST", KeySchema=[{"AttributeName": "shard", "KeyType": "HASH"}],
    AttributeDefinitions=[{"AttributeName": "shard", "AttributeType": "S"}])

def send(stream, *orders):
    kinesis.put_records(StreamName=stream, Records=[{"PartitionKey": "customer", "Data": str(n)} for n in orders])

def run(stream, handle):
    """Runs a consumer for 12 seconds, and returns the orders that it handles."""
    consumer = KinesisConsumer(stream, state=DynamoDB("state"))
    consumer.setup_shards()
    signal.signal(signal.SIGALRM, lambda *_: setattr(consumer, "run", False))
    signal.alarm(12)

    handle(None)
    handled = []
    for record in consumer:
        handled.append(int(record["Data"]))
        handle(handled[-1])
    return handled

for stream, later in ("no-backlog", []), ("backlog", [6, 7]):
    kinesis.create_stream(StreamName=stream, ShardCount=1)

    def handle(order):
        # Orders 1 to 5 arrive together, as soon as the consumer has started.
        if order is None:
            send(stream, 1, 2, 3, 4, 5)

        # Order 2 is slow, so the reader has time to queue any later orders. Then its checkpoint is throttled.
        if order == 2:
            if later:
                send(stream, *later)
            time.sleep(4)
            pathlib.Path("throttle").touch()

    print(f"{stream}: handled {run(stream, handle)}, and after a restart {run(stream, lambda _: None)}", flush=True)
PY
seen=$(venv/bin/python main.py)
want='no-backlog: handled [1, 2], and after a restart [2, 3, 4, 5]
backlog: handled [1, 2, 6, 7], and after a restart []'

printf 'expected: orders 3, 4 and 5 are handled in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
