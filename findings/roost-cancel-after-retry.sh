#!/usr/bin/env bash
# pgroost 0.1.1 (Python, job queue on PostgreSQL) does not fully undo a cancellation when the job is retried.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a job that the operator has canceled and then retried behaves like any other job.
# Seen:     the retry leaves the job's cancel_requested flag set, with two effects while the job runs. Workers are notified
#           only when the flag changes, so another cancellation succeeds but the job runs to completion. And if the
#           worker's shutdown interrupts the job, it is recorded as canceled, while other jobs are scheduled for a retry.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pgroost==0.1.1 asyncpg==0.32.0 \
  'psycopg[binary]==3.3.11' pydantic==2.14.4 typer==0.30.1 structlog==26.1.0 croniter==8.0.1
start_postgres
export ROOST_DSN="postgresql://postgres@/postgres?host=$dir/data"
venv/bin/roost init --apply >/dev/null

cat >main.py <<'PY'
import asyncio, os
import asyncpg
from roost import AsyncRoost, Worker, job

DSN = os.environ["ROOST_DSN"]
roost = AsyncRoost(DSN)
started = asyncio.Queue()
results = open("results", "w", buffering=1)

@job("export")
async def export():
    started.put_nowait(None)
    await asyncio.sleep(8)

async def cancel_both(worker, jobs):
    for id in jobs.values():
        await roost.cancel(id)
    await asyncio.sleep(10)

async def shut_down(worker, jobs):
    worker.request_stop()

async def observe(title, interrupt):
    # The operator cancels one of two waiting jobs by mistake, and retries it.
    jobs = {name: await roost.enqueue(export, queue=interrupt.__name__) for name in ("untouched", "retried")}
    await roost.cancel(jobs["retried"])
    await roost.retry(jobs["retried"])

    # A worker starts both jobs, and has time to subscribe to cancellations.
    worker = Worker(DSN, queues=[interrupt.__name__], shutdown_timeout=0.5)
    running = asyncio.create_task(worker.run())
    for _ in jobs:
        await asyncio.wait_for(started.get(), 30)
    await asyncio.sleep(2)

    await interrupt(worker, jobs)
    worker.request_stop()
    await running

    database = await asyncpg.connect(DSN)
    for name, id in jobs.items():
        state = await database.fetchval("SELECT state FROM roost.jobs WHERE id = $1", id)
        print(f"{title}: the {name} job is {state}", file=results)
    await database.close()

async def main():
    await observe("after a cancellation", cancel_both)
    await observe("after a shutdown", shut_down)
    await roost.close()

asyncio.run(main())
PY
venv/bin/python main.py >log.python 2>&1 || { cat log.python >&2; exit 1; }
seen=$(<results)
want='after a cancellation: the untouched job is cancelled
after a cancellation: the retried job is completed
after a shutdown: the untouched job is retryable
after a shutdown: the retried job is cancelled'

printf 'expected: both jobs end in the same state\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
