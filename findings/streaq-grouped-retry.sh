#!/usr/bin/env bash
# streaq 7.2.0 (Python, job queue on Redis) fails a task permanently if it asks for a retry from within a task group.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a task that raises StreaqRetry runs again after the delay. The package is built on anyio, whose task groups
#           are the usual way to make concurrent calls.
# Seen:     a task group wraps even a single error in an ExceptionGroup, and the worker does not look inside. It treats
#           the request as an ordinary error, which it never retries, although two of three tries are left. The same
#           calls are retried if the task makes them one by one, or with asyncio.gather.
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
import asyncio, os
import anyio
from streaq import StreaqRetry, Worker

worker = Worker(redis_url=f"unix://{os.getcwd()}/redis.socket", handle_signals=False)
throttled = set()

# The mail server throttles the first call for each invoice.
async def send(invoice):
    if invoice not in throttled:
        throttled.add(invoice)
        raise StreaqRetry(delay=1)

async def archive(invoice):
    await asyncio.sleep(0)

@worker.task(max_tries=3)
async def one_by_one():
    await archive(1)
    await send(1)

@worker.task(max_tries=3)
async def with_gather():
    await asyncio.gather(archive(2), send(2))

@worker.task(max_tries=3)
async def with_task_group():
    async with anyio.create_task_group() as group:
        group.start_soon(archive, 3)
        group.start_soon(send, 3)

async def main():
    async with anyio.create_task_group() as group:
        await group.start(worker.run_async)
        for task in one_by_one, with_gather, with_task_group:
            result = await (await task.enqueue()).result(30)
            outcome = "succeeded" if result.success else f"failed with {type(result.exception).__name__}"
            print(f"{result.fn_name}: {outcome}, tries: {result.tries}", flush=True)
        os._exit(0)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='one_by_one: succeeded, tries: 2
with_gather: succeeded, tries: 2
with_task_group: failed with ExceptionGroup, tries: 1'

printf 'expected: all three tasks succeed on their second try\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
