#!/usr/bin/env bash
# An idle worker of saq 0.26.4 (Python) starts a new job after SIGTERM, and then cancels it.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: after SIGTERM, a worker takes no new job. If none is running, it exits immediately and without a warning.
# Seen:     the shutdown also waits for idle slots, which are still blocked in a dequeue. So an idle worker uses its whole
#           grace period, and warns of unfinished tasks. It starts a job that arrives meanwhile, and cancels it when
#           the period elapses, although the job is shorter than the grace period.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile saq==0.26.4 redis==5.3.1 croniter==8.0.1 \
  typing-extensions==4.16.0
start_redis

cat >main.py <<'PY'
import asyncio, logging, os, signal, sys, time
from redis.asyncio import Redis
from saq import Worker
from saq.queue.redis import RedisQueue

GRACE = 8
logging.basicConfig(stream=sys.stdout, format="%(levelname)s %(message)s")

async def export(ctx):
    print("the job starts")
    await asyncio.sleep(6)

async def signal_idle_worker(queue):
    running = asyncio.create_task(Worker(queue, [export], shutdown_grace_period_s=GRACE).start())
    await asyncio.sleep(2)
    print("SIGTERM")
    signal.raise_signal(signal.SIGTERM)
    return running

async def main():
    queue = RedisQueue(Redis(unix_socket_path=os.environ["REDIS_SOCKET"]))

    # The first worker never has a job.
    running = await signal_idle_worker(queue)
    signaled = time.monotonic()
    await running
    print("the idle worker used its whole grace period:", time.monotonic() - signaled >= GRACE)

    # A job arrives four seconds after the second worker was asked to stop.
    running = await signal_idle_worker(queue)
    await asyncio.sleep(4)
    job = await queue.enqueue("export")
    await running
    await job.refresh()
    print(f"job: {job.status.value}, attempts: {job.attempts}, error: {job.error}")
    await queue.disconnect()

asyncio.run(main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='SIGTERM
WARNING Some tasks did not finish within the shutdown grace period, requesting cancellation
the idle worker used its whole grace period: True
SIGTERM
the job starts
WARNING Some tasks did not finish within the shutdown grace period, requesting cancellation
job: queued, attempts: 1, error: cancelled'

printf 'expected: both workers exit immediately, and neither starts the job\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
