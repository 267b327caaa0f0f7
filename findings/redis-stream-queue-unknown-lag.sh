#!/usr/bin/env bash
# redis-stream-queue 0.1.3 (Python) reports a lagging group as healthy after one waiting message is deleted.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: health_check fails for as long as the backlog exceeds max_lag, or reports that the lag is unknown.
# Seen:     Redis cannot compute the lag while there is a deleted entry ahead of the group, and returns null. The
#           library turns that into 0, so the alert clears, and stays clear while the backlog grows.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile redis-stream-queue==0.1.3 redis==5.3.1
PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export PORT
start_redis "$PORT"

cat >main.py <<'PY'
import asyncio, os
from redis import Redis
from redis_stream_queue import ConsumerGroup, StreamClient

address = {"host": "127.0.0.1", "port": int(os.environ["PORT"])}
redis = Redis(**address)
client = StreamClient(**address)
group = ConsumerGroup(client, "orders", "billing")

async def check():
    health = await group.health_check(max_lag=100)
    stats = health["stats"]
    waiting = redis.xrange("orders", min=f"({stats.last_delivered_id}")
    print(f"{len(waiting)} waiting: lag {stats.lag}, healthy {health['healthy']}")

async def main():
    # A slow worker has handled 10 of 500 orders.
    await group.ensure()
    ids = await client.push_many("orders", [b"{}"] * 500)
    await client.read("orders", "billing", "worker", count=10, block_ms=100)
    await client.ack("orders", "billing", *ids[:10])
    await check()

    # The operator deletes an order that was sent by mistake.
    redis.xdel("orders", ids[400])
    await check()

    # The worker falls further behind.
    await client.push_many("orders", [b"{}"] * 500)
    await check()

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='490 waiting: lag 490, healthy False
489 waiting: lag 0, healthy True
989 waiting: lag 0, healthy True'

printf 'expected: all three checks report the group as unhealthy\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
