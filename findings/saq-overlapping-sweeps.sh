#!/usr/bin/env bash
# saq 0.26.4 (Python, job queue on Redis) runs a dead worker's jobs several times if two workers recover them.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: each job that was interrupted is retried once, because that retry succeeds and no other worker fails.
# Seen:     a worker that sweeps stuck jobs waits five seconds for each of them, one by one, for the dead worker to
#           confirm the abort. The sweep's lock lasts one sweep interval and is not renewed. So a second worker starts to
#           sweep the remaining jobs, and both queue them again. The interval is 8 seconds here. The default is 60, which
#           a sweep of more than 12 jobs exceeds.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile saq==0.26.4 redis==6.4.0 croniter==8.0.1 typing-extensions==4.16.0
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, collections, os, sys
from redis.asyncio import Redis
from saq import Worker
from saq.queue.redis import RedisQueue

KEYS = [f"invoice-{n}" for n in range(7)]

def connect(name):
    return RedisQueue(Redis(unix_socket_path="redis.socket"), name=name)

def start_worker(name, send):
    worker = Worker(connect(name), [("send", send)], timers={"sweep": 8})
    return asyncio.create_task(worker.start())

async def exit_during_jobs(name):
    started = set()

    async def send(ctx):
        started.add(ctx["job"].key)
        if len(started) == len(KEYS):
            os._exit(0)
        await asyncio.sleep(60)

    # The jobs arrive after the sweep with which a worker starts.
    worker = start_worker(name, send)
    await asyncio.sleep(2)
    queue = connect(name)
    for key in KEYS:
        await queue.enqueue("send", key=key, retries=3)
    await worker

async def recover(count):
    # The first worker exits while it runs all jobs, and their timeout of 10 seconds elapses.
    name = f"mail-{count}"
    first = await asyncio.create_subprocess_exec(sys.executable, "main.py", name)
    await first.wait()
    await asyncio.sleep(11)

    # Healthy workers replace it.
    sent = collections.Counter()

    async def send(ctx):
        sent[ctx["job"].key] += 1

    workers = [start_worker(name, send) for _ in range(count)]
    await asyncio.sleep(5 * len(KEYS) + 15)
    return f"healthy workers: {len(workers)}, all sent: {len(sent) == len(KEYS)}, some twice: {sent.total() > len(sent)}"

async def main():
    print(*await asyncio.gather(recover(1), recover(2)), sep="\n", flush=True)
    os._exit(0)

asyncio.run(exit_during_jobs(sys.argv[1]) if sys.argv[1:] else main())
PY
seen=$(venv/bin/python main.py)
want='healthy workers: 1, all sent: True, some twice: False
healthy workers: 2, all sent: True, some twice: True'

printf 'expected: no invoice is sent twice\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
