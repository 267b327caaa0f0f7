#!/usr/bin/env bash
# pydocket 0.36.1 (Python, job queue on Redis) drops a task with a cooldown as a duplicate of itself.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a cooldown drops further submissions. A task that is submitted once is still retried after an error, and
#           redelivered after its worker dies.
# Seen:     the first attempt starts the cooldown, which then rejects the retry or the redelivery. The task leaves the
#           queue with its work undone, and is reported as canceled, not as failed.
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
import asyncio, os, subprocess, sys
from datetime import timedelta
from docket import Cooldown, Docket, Retry, Worker

done = []

def work(fault, attempt):
    if fault == "death" and sys.argv[1:]:
        os._exit(0)
    if fault == "error" and attempt == 1:
        raise OSError("mail server is busy")
    done.append(1)

async def plain(fault, retry=Retry(attempts=3)):
    work(fault, retry.attempt)

async def cooldown(fault, retry=Retry(attempts=3), window=Cooldown(timedelta(minutes=10))):
    work(fault, retry.attempt)

def connect(name):
    return Docket(name=name, url=f"unix://{os.getcwd()}/redis.socket")

async def drain(name):
    async with connect(name) as docket:
        docket.register(plain)
        docket.register(cooldown)
        async with Worker(docket, redelivery_timeout=timedelta(seconds=2)) as worker:
            await worker.run_until_finished()

async def main():
    for task in plain, cooldown:
        for fault in "error", "death":
            name = f"{task.__name__}-{fault}"
            async with connect(name) as docket:
                execution = await docket.add(task)(fault)

                # A worker in a child process exits in the middle of the task.
                if fault == "death":
                    subprocess.run([sys.executable, "main.py", name], check=True)
                await drain(name)

                await execution.sync()
                left = (await docket.snapshot()).total_tasks
                print(f"{name}: work done: {len(done)}, state: {execution.state.value}, tasks left: {left}")
                done.clear()

asyncio.run(drain(sys.argv[1]) if sys.argv[1:] else main())
PY
seen=$(timeout 120 venv/bin/python main.py 2>log.main) || { cat log.main >&2; exit 1; }
want='plain-error: work done: 1, state: completed, tasks left: 0
plain-death: work done: 1, state: completed, tasks left: 0
cooldown-error: work done: 0, state: cancelled, tasks left: 0
cooldown-death: work done: 0, state: cancelled, tasks left: 0'

printf 'expected: each task does its work once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
