#!/usr/bin/env bash
# async-kinesis 3.0.1 (Python) ignores its checkpoint if a shard iterator expires before the first record after a
# restart. Kinesis expires iterators after five minutes, as during an outage. Here moto stands in for Kinesis, and the
# script injects that response once.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: iterator_type applies only to a shard without a checkpoint. An expired iterator is replaced where it was.
# Seen:     the replacement starts after the last record that this process has fetched, or else at iterator_type. So
#           LATEST skips the backlog and checkpoints past it, and TRIM_HORIZON repeats the shard.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile async-kinesis==3.0.1 redis==8.2.1 moto==5.2.7 \
  aiobotocore==3.11.0 boto3==1.44.23 botocore==1.44.23 flask==3.1.3 flask-cors==6.1.0
REDIS_PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export REDIS_HOST=127.0.0.1 REDIS_PORT AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=us-east-1
start_redis "$REDIS_PORT"

cat >main.py <<'PY'
import asyncio, logging, threading
import boto3
from kinesis import Consumer, RedisCheckPointer
from moto.server import create_backend_app
from werkzeug import Response, serving

logging.disable(logging.WARNING)
moto = create_backend_app("kinesis")
expire = threading.Event()

def serve(request, respond):
    if expire.is_set() and request["HTTP_X_AMZ_TARGET"].endswith(".GetRecords"):
        expire.clear()
        return Response('{"__type": "ExpiredIteratorException"}', 400)(request, respond)
    return moto(request, respond)

server = serving.make_server("127.0.0.1", 0, serve, threaded=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.port}"
client = boto3.client("kinesis", endpoint_url=url)

def send(stream, order):
    client.put_record(StreamName=stream, PartitionKey="customer", Data=str(order))

async def run(stream, start, order):
    """Starts a worker, sends it one order, and returns all that it handles."""
    handled = []
    store = RedisCheckPointer(stream)
    async with Consumer(stream, endpoint_url=url, iterator_type=start, checkpointer=store) as worker:
        await worker.wait_ready()
        await asyncio.sleep(3)
        send(stream, order)
        while order not in handled:
            handled += [record async for record in worker]
    return handled

async def main():
    for start, iterator in [("LATEST", "valid"), ("LATEST", "expired"), ("TRIM_HORIZON", "expired")]:
        stream = f"{start}-{iterator}"
        client.create_stream(StreamName=stream, ShardCount=1)
        first = await run(stream, start, 1)

        # Two orders arrive while the worker is down.
        send(stream, 2)
        send(stream, 3)
        if iterator == "expired":
            expire.set()
        second = await run(stream, start, 4)

        # Another restart shows where the checkpoint is now.
        print(f"{start}, {iterator} iterator:", first, second, await run(stream, start, 5))

asyncio.run(main())
PY
seen=$(timeout 240 venv/bin/python main.py)
want='LATEST, valid iterator: [1] [2, 3, 4] [5]
LATEST, expired iterator: [1] [4] [5]
TRIM_HORIZON, expired iterator: [1] [1, 2, 3, 4] [5]'

printf 'expected: the three runs handle [1] [2, 3, 4] [5]\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
