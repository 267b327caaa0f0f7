#!/usr/bin/env bash
# aioq 0.4.0 (Python) stops listing healthy workers five minutes after the last one has started.
#
# Needs:    Debian 12, Python 3.11 or later with venv.
# Expected: a worker is listed for as long as it sends heartbeats.
# Seen:     all workers share one Redis key. A start sets its TTL to 300 s, and heartbeats do not renew it. Once the key
#           has expired, heartbeats do not recreate it, so list_workers is empty while the workers still run jobs.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile aioq==0.4.0 redis==5.3.1
start_redis

cat >main.py <<'PY'
import asyncio, os
from aioq import Aarq
from aioq.backends.redis import RedisBroker
from aioq.worker import Worker

heartbeats = asyncio.Queue()
finished = asyncio.Event()

class ObservedBroker(RedisBroker):
    async def heartbeat_worker(self, worker_id):
        await super().heartbeat_worker(worker_id)
        heartbeats.put_nowait(worker_id)

broker = ObservedBroker(f"unix://{os.environ['REDIS_SOCKET']}")
app = Aarq(broker)

@app.task()
async def export(ctx):
    finished.set()

async def wait_for_heartbeats(count):
    for _ in range(heartbeats.qsize() + count):
        await heartbeats.get()

async def main():
    worker = asyncio.create_task(Worker(app, heartbeat_interval=0.2).run())
    await wait_for_heartbeats(1)
    expiry = await broker.redis.pexpiretime("aioq:workers")
    print(f"listed {len(await broker.list_workers())}, TTL {round(await broker.redis.ttl('aioq:workers') / 60)} min")

    await wait_for_heartbeats(5)
    print(f"5 heartbeats move the expiry by {await broker.redis.pexpiretime('aioq:workers') - expiry} ms")

    # Skip the rest of the five minutes. The worker keeps sending heartbeats, and runs a job.
    await broker.redis.pexpire("aioq:workers", 1)
    await wait_for_heartbeats(5)
    await export.enqueue()
    await finished.wait()
    print(f"after the expiry, 5 heartbeats and a job: listed {len(await broker.list_workers())}")

    worker.cancel()
    await asyncio.wait([worker])

asyncio.run(main())
PY
seen=$(timeout 120 venv/bin/python main.py)
want='listed 1, TTL 5 min
5 heartbeats move the expiry by 0 ms
after the expiry, 5 heartbeats and a job: listed 0'

printf 'expected: heartbeats move the expiry, and the worker stays listed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
