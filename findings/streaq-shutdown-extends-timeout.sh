#!/usr/bin/env bash
# In streaq 7.2.0 (Python), SIGTERM lets a running task exceed its timeout.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: during a shutdown, a task is canceled at its timeout or at the end of the grace period, whichever is first.
# Seen:     the end of the grace period replaces the task's deadline, even if it is later. A task with a timeout of
#           three seconds runs for eight, and is recorded as successful.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile streaq==7.2.0 coredis==6.9.0 anyio==4.16.0
REDIS_PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export REDIS_PORT
start_redis "$REDIS_PORT"

cat >main.py <<'PY'
import asyncio, os, signal
from streaq import Worker

URL = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}"

async def stop_worker(after):
    worker = Worker(redis_url=URL, grace_period=30)
    client = Worker(redis_url=URL)
    started = asyncio.Event()

    @worker.task(name="export", timeout=3)
    async def export():
        started.set()
        await asyncio.sleep(8)

    async with client:
        task = await client.enqueue_unsafe("export")
        running = asyncio.create_task(worker.run_async())
        await asyncio.wait_for(started.wait(), 30)

        await asyncio.sleep(after)
        signal.raise_signal(signal.SIGTERM)
        await running

        result = await task.result(timeout=10)
        print(f"SIGTERM after {after}s:", "success" if result.success else type(result.exception).__name__)

for after in (5, 1):
    asyncio.run(stop_worker(after))
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='SIGTERM after 5s: TimeoutError
SIGTERM after 1s: success'

printf 'expected: the task times out in both runs\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
