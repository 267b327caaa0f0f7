#!/usr/bin/env bash
# aioq 0.4.0 (Python) lists 100 of 150 dead jobs, and replays them to the dead-letter queue instead of their own.
#
# Needs:    Debian 12, Python 3.11 or later with venv.
# Expected: list_dead_jobs returns all dead jobs, as its docstring states, and their worker runs the replayed jobs.
# Seen:     the list stops at 100, and takes no limit or offset. A job that dies loses the name of its queue, so a
#           replay reports success and leaves the job pending in the dead-letter queue, which its worker does not read.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile aioq==0.4.0 redis==5.3.1
start_redis

cat >main.py <<'PY'
import asyncio, logging, os
from aioq import Aarq
from aioq.backends.redis import RedisBroker
from aioq.worker import Worker

logging.disable(logging.ERROR)
broker = RedisBroker(f"unix://{os.environ['REDIS_SOCKET']}")
app = Aarq(broker)
outage = True

@app.task(queue="mail", dead_letter_queue="failed-mail")
async def send(ctx):
    if outage:
        raise ConnectionError("the mail server is unreachable")

async def wait_for(queue, status, count):
    while (await broker.queue_stats()).get(queue, {}).get(status, 0) < count:
        await asyncio.sleep(0.05)

async def main():
    # 150 jobs die during an outage.
    await broker.connect()
    worker = asyncio.create_task(Worker(app, queues=["mail"], concurrency=1).run())
    for _ in range(150):
        await send.enqueue()
    await wait_for("failed-mail", "dead", 150)

    # After the outage, the operator replays all dead jobs.
    global outage
    outage = False
    dead = await broker.list_dead_jobs()
    replayed = [await broker.replay_dead_job(job.id) for job in dead]
    print(f"150 dead, {len(dead)} listed, {sum(replayed)} replayed")

    # A later job shows that the worker has drained its queue.
    await send.enqueue()
    await wait_for("mail", "completed", 1)
    for queue, counts in sorted((await broker.queue_stats()).items()):
        print(f"{queue}:", ", ".join(f"{count} {status}" for status, count in sorted(counts.items())))

    worker.cancel()
    await asyncio.wait([worker])

asyncio.run(main())
PY
seen=$(timeout 120 venv/bin/python main.py)
want='150 dead, 100 listed, 100 replayed
failed-mail: 50 dead, 100 pending
mail: 1 completed'

printf 'expected: 150 jobs are listed and replayed, and 151 are completed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
