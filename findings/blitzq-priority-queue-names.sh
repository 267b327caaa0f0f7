#!/usr/bin/env bash
# blitzq 1.1.0 (Python, task queue) runs a queue's high- and low-priority tasks after the queue has been purged.
#
# Needs:    Debian 12, python3.12 with venv.
# Expected: a priority orders the tasks within a queue, as the documentation says, so a purge deletes all waiting tasks.
#           A queue named "mail:low" is separate from "mail".
# Seen:     a priority is stored as a suffix of the queue's name, after a colon. A purge deletes only the name without a
#           suffix. A worker for "mail" also takes the tasks of a queue that the application has named "mail:low".
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  blitzq==1.1.0 redis==8.2.1 msgspec==0.23.0
PORT=$(venv/bin/python -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export PORT
start_redis "$PORT"

cat >main.py <<'PY'
import asyncio, os
from blitzq import Queue, Worker

async def scenario(name, prepare):
    app = Queue('mail', 'redis://127.0.0.1:' + os.environ['PORT'], namespace=name)
    ran = []

    @app.task(name='send')
    async def send(label):
        ran.append(label)

    async with app:
        await prepare(app, send)

        worker = Worker(app, queues=['mail'])
        running = asyncio.create_task(worker.run())
        await asyncio.sleep(5)
        worker.stop()
        await running
    print(f'{name}: the worker for mail ran', *sorted(ran))

async def purge(app, send):
    for priority in ('high', 'normal', 'low'):
        await send.options(priority=priority).enqueue(priority)
    print('purge: deleted', await app.purge('mail'), 'of 3')

async def names(app, send):
    for queue in ('mail', 'mail:bulk', 'mail:low'):
        await send.options(queue=queue).enqueue(queue)

asyncio.run(scenario('purge', purge))
asyncio.run(scenario('names', names))
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='purge: deleted 1 of 3
purge: the worker for mail ran high low
names: the worker for mail ran mail mail:low'

printf 'expected: the purge deletes all three tasks, and the worker runs only the tasks of mail\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
