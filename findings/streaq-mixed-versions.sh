#!/usr/bin/env bash
# A service with streaq 7.1.0 (Python) silently loses new tasks after another service connects with 7.2.0.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a minor upgrade of one service does not affect another, which has its own queue and its own Redis database.
# Seen:     on connecting, each client replaces streaq's Lua functions, which all databases of a server share. 7.2.0
#           has removed an argument of publish_task, and reads the old client's timestamp as a dependency. Enqueueing
#           succeeds, but the task does not run, even after a 7.1.0 client has restored the old functions.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile streaq==7.1.0 coredis==6.7.0 anyio==4.16.0
venv/bin/pip install --quiet --disable-pip-version-check --no-compile --target new streaq==7.2.0 coredis==6.9.0 anyio==4.16.0
REDIS_PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export REDIS_PORT
start_redis "$REDIS_PORT"

cat >main.py <<'PY'
import asyncio, os, subprocess, sys
from streaq import Worker

URL = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}"
sent = []

async def other_service():
    async with Worker(redis_url=f"{URL}/1", queue_name="reports"):
        pass

def connect_other_service(upgraded):
    env = {**os.environ, "PYTHONPATH": "new" if upgraded else ""}
    subprocess.run([sys.executable, "main.py", "other"], env=env, check=True)

async def send_invoice(order):
    sent.append(order)

async def main():
    producer = Worker(redis_url=f"{URL}/0", queue_name="billing")
    invoice = producer.task(send_invoice)

    # The other service is upgraded before order 2, and rolled back before order 3. It only ever connects.
    async with producer:
        for order in (1, 2, 3):
            connect_other_service(upgraded=order == 2)
            task = await invoice.enqueue(order)
            dependencies = await producer.redis.scard(producer.dependencies_key + task.id)
            print(f"order {order} is accepted, dependencies: {dependencies}")

    # A new worker runs until the queue is empty.
    worker = Worker(redis_url=f"{URL}/0", queue_name="billing")
    worker.task(send_invoice)
    worker.burst = True
    await worker.run_async()
    print("sent:", sorted(sent))

asyncio.run(other_service() if sys.argv[1:] else main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='order 1 is accepted, dependencies: 0
order 2 is accepted, dependencies: 1
order 3 is accepted, dependencies: 0
sent: [1, 3]'

printf 'expected: all three invoices are sent\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
