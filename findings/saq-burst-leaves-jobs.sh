#!/usr/bin/env bash
# A burst worker of saq 0.26.4 (Python) exits with jobs waiting, if it has had a slot to spare.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a burst worker exits when no job is waiting or running. More concurrency does not make it do less work.
# Seen:     as soon as one slot has been idle for dequeue_timeout, no slot starts another dequeue. A job that runs for
#           longer finishes, but the jobs that it enqueues stay in the queue. With a single slot, they all run.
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
import asyncio, os
from redis.asyncio import Redis
from saq import Worker
from saq.queue.redis import RedisQueue

async def nightly_run(concurrency):
    queue = RedisQueue(Redis(unix_socket_path=os.environ["REDIS_SOCKET"]), name=f"billing-{concurrency}")
    sent = []

    async def find_orders(ctx):
        await asyncio.sleep(3)
        for order in (1, 2, 3):
            await queue.enqueue("send_invoice", order=order)

    async def send_invoice(ctx, order):
        sent.append(order)

    # Sweep now, so that the worker skips its initial sweep, which is not under test.
    await queue.sweep(lock=60)

    await queue.enqueue("find_orders")
    functions = [("find_orders", find_orders), ("send_invoice", send_invoice)]
    await Worker(queue, functions, burst=True, dequeue_timeout=1, concurrency=concurrency).start()
    print(f"concurrency {concurrency}: {len(sent)} sent, {await queue.count('queued')} waiting")
    await queue.disconnect()

for concurrency in (1, 2):
    asyncio.run(nightly_run(concurrency))
PY
seen=$(venv/bin/python main.py)
want='concurrency 1: 3 sent, 0 waiting
concurrency 2: 0 sent, 3 waiting'

printf 'expected: both workers send three invoices before they exit\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
