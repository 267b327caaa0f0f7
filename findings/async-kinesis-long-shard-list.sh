#!/usr/bin/env bash
# async-kinesis 3.0.1 (Python) reads only the first 100 shards of a stream, and reports no error. Here moto stands in
# for Kinesis, and the script gives its DescribeStream the page size that AWS documents.
#
# Needs:    Python 3 with venv.
# Expected: a consumer without max_shard_consumers reads all shards, as its documentation says.
# Seen:     it calls DescribeStream, which returns at most 100 shards, and never asks for the next page. The records of
#           the other shards are not read, while the consumer reports that it is ready. The option use_list_shards,
#           which is documented as a remedy for rate limits, finds all 120, because that call has larger pages.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile async-kinesis==3.0.1 moto==5.2.7 \
  aiobotocore==3.11.0 boto3==1.44.23 botocore==1.44.23 flask==3.1.3 flask-cors==6.1.0
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=us-east-1

cat >main.py <<'PY'
import asyncio, io, json, logging, threading
import boto3
from kinesis import Consumer
from moto.server import create_backend_app
from werkzeug import serving

logging.getLogger("werkzeug").setLevel(logging.ERROR)
warnings = []
logging.getLogger("kinesis").addHandler(handler := logging.Handler(logging.WARNING))
handler.emit = warnings.append

moto = create_backend_app("kinesis")

def serve(request, respond):
    if request["HTTP_X_AMZ_TARGET"].endswith(".DescribeStream"):
        parameters = json.loads(request["wsgi.input"].read(int(request["CONTENT_LENGTH"])))
        body = json.dumps({"Limit": 100, **parameters}).encode()
        request.update({"wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body))})
    return moto(request, respond)

server = serving.make_server("127.0.0.1", 0, serve, threaded=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.port}"
client = boto3.client("kinesis", endpoint_url=url)

client.create_stream(StreamName="orders", ShardCount=120)
shards = client.list_shards(StreamName="orders")["Shards"]
page = client.describe_stream(StreamName="orders")["StreamDescription"]
print(f"first page: {len(page['Shards'])} shards, HasMoreShards: {page['HasMoreShards']}")

def send(order, shard):
    key = shard["HashKeyRange"]["StartingHashKey"]
    client.put_record(StreamName="orders", PartitionKey="customer", ExplicitHashKey=key, Data=str(order))

async def read(name, markers, **options):
    handled = set()
    async with Consumer("orders", endpoint_url=url, sleep_time_no_records=0, **options) as consumer:
        await consumer.wait_ready(timeout=120)

        # Three more orders pass through the first shard, one after another, so all shards have been polled by then.
        for marker in markers:
            send(marker, shards[0])
            while marker not in handled:
                handled.update([order async for order in consumer])
        known = len(consumer.shards)

    orders = len(handled & set(range(len(shards))))
    print(f"{name}: {known} shards known, {orders} of 120 orders handled, {len(warnings)} warnings")

for order, shard in enumerate(shards):
    send(order, shard)
asyncio.run(read("default", [201, 202, 203]))
asyncio.run(read("use_list_shards", [204, 205, 206], use_list_shards=True))
PY
seen=$(timeout 400 venv/bin/python main.py)
want='first page: 100 shards, HasMoreShards: True
default: 100 shards known, 100 of 120 orders handled, 0 warnings
use_list_shards: 120 shards known, 120 of 120 orders handled, 0 warnings'

printf 'expected: all 120 orders are handled both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
