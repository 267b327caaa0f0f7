#!/usr/bin/env bash
# pydocket 0.36.1 (Python, job queue on Redis) reports a long-running task as recently started.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: the start time of a running task in a snapshot is fixed, so a monitor can find stuck tasks by their age.
# Seen:     the snapshot derives it from the message's idle time in Redis, which each renewal of the lease resets. While
#           the worker is healthy, the age stays below the redelivery timeout. The task's own record has the true time.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pydocket==0.36.1 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, os
from datetime import timedelta
from docket import Docket, Worker

started, finish = asyncio.Event(), asyncio.Event()
calls = []

async def export():
    calls.append(1)
    started.set()
    await finish.wait()

def age(delta):
    seconds = delta.total_seconds()
    return "under 4 s" if seconds < 4 else "at least 12 s" if seconds >= 12 else f"{seconds} s"

async def main():
    async with Docket(url=f"unix://{os.getcwd()}/redis.socket") as docket:
        execution = await docket.add(export)()
        async with Worker(docket, redelivery_timeout=timedelta(seconds=4)) as worker:
            run = asyncio.create_task(worker.run_until_finished())
            await started.wait()

            # A monitor looks at the task after three redelivery timeouts.
            await asyncio.sleep(12.5)
            snapshot = await docket.snapshot()
            await execution.sync()
            print("calls:", len(calls))
            print("age in the task record:", age(snapshot.taken - execution.started_at))
            print("age in the snapshot:", age(snapshot.taken - snapshot.running[0].started))

            finish.set()
            await run

asyncio.run(main())
PY
seen=$(timeout 120 venv/bin/python main.py 2>log.main) || { cat log.main >&2; exit 1; }
want='calls: 1
age in the task record: at least 12 s
age in the snapshot: under 4 s'

printf 'expected: both ages are at least 12 s\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
