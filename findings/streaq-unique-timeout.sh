#!/usr/bin/env bash
# streaq 7.2.0 (Python, job queue on Redis) runs a unique task concurrently with itself after a timeout.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: with unique=True, one instance of a task runs at a time. The package requires a timeout for such a task.
# Seen:     a task that is a plain function runs in a thread, which the timeout abandons. The worker then releases the
#           task's lock and starts the retry, while the first call still runs. Both calls complete their work, and the
#           task is reported as failed. An async task is canceled, so its calls do not overlap.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile streaq==7.2.0 coredis==6.9.0 anyio==4.16.0
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, contextlib, os, time
import anyio
from streaq import Worker

worker = Worker(redis_url=f"unix://{os.getcwd()}/redis.socket", handle_signals=False)
options = dict(unique=True, timeout=1, retry_timeouts=True, max_tries=2)
running, peaks, payouts = [], [], []

@contextlib.contextmanager
def payout():
    running.append(1)
    peaks.append(len(running))
    try:
        yield
        payouts.append(1)
    finally:
        running.pop()

# The bank is slow today, and answers after eight seconds.
@worker.task(**options)
async def async_task():
    with payout():
        await asyncio.sleep(8)

@worker.task(**options)
def plain_task():
    with payout():
        time.sleep(8)

async def main():
    async with anyio.create_task_group() as group:
        await group.start(worker.run_async)
        for task in async_task, plain_task:
            result = await (await task.enqueue()).result(30)
            while running:
                await asyncio.sleep(0.1)

            print(f"{result.fn_name}: success: {result.success}, concurrent calls: {max(peaks)}, payouts: {len(payouts)}", flush=True)
            peaks.clear()
            payouts.clear()
        os._exit(0)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='async_task: success: False, concurrent calls: 1, payouts: 0
plain_task: success: False, concurrent calls: 2, payouts: 2'

printf 'expected: a unique task never has two concurrent calls\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
