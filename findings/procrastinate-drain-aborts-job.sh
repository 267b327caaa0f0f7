#!/usr/bin/env bash
# A worker of procrastinate 3.10.0 (Python) that runs until it has caught up aborts its own last job.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: with wait=False, the worker finishes the waiting jobs and exits. shutdown_graceful_timeout matters only if
#           it is asked to stop, for example by a signal.
# Seen:     the first fetch that finds no job starts the shutdown, even if other slots are still busy. Their jobs are
#           aborted when the timeout elapses, and the call returns normally. A job without a retry policy is not
#           picked up by the next run either. With a single slot, the same jobs succeed.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile procrastinate==3.10.0 \
  'psycopg[binary]==3.3.11' psycopg-pool==3.3.4
start_postgres

cat >main.py <<'PY'
import asyncio, logging, os
from procrastinate import App, PsycopgConnector

logging.disable(logging.WARNING)
app = App(connector=PsycopgConnector(conninfo=f"user=postgres host={os.path.abspath('data')}"))

@app.task(name="export")
async def export(seconds):
    await asyncio.sleep(seconds)

async def drain(queue, concurrency):
    await app.run_worker_async(queues=[queue], wait=False, concurrency=concurrency, shutdown_graceful_timeout=1)
    jobs = await app.job_manager.list_jobs_async(queue=queue)
    return ", ".join(job.status for job in sorted(jobs, key=lambda job: job.id))

async def main():
    async with app.open_async():
        await app.schema_manager.apply_schema_async()

        # Two exports are short, and the third takes longer than the shutdown timeout.
        for concurrency in (1, 2):
            queue = f"exports-{concurrency}"
            for seconds in (0, 0, 4):
                await export.configure(queue=queue).defer_async(seconds=seconds)
            print(f"concurrency {concurrency}: {await drain(queue, concurrency)}")

        print(f"after another run with concurrency 1: {await drain('exports-2', 1)}")

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='concurrency 1: succeeded, succeeded, succeeded
concurrency 2: succeeded, succeeded, aborted
after another run with concurrency 1: succeeded, succeeded, aborted'

printf 'expected: all three jobs succeed at either concurrency\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
