#!/usr/bin/env bash
# procrastinate 3.10.0 (Python) retries jobs differently with its InMemoryConnector than with PostgreSQL, if they have a
# lock or a queueing lock.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a test with the InMemoryConnector shows what happens in production.
# Seen:     in memory, a job overtakes an earlier one with the same lock that waits for its retry. And the recovery of a
#           dead worker's job succeeds although its queueing lock is taken. PostgreSQL rejects that, and the job stays
#           in the status doing.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile procrastinate==3.10.0 'psycopg[binary]==3.3.11' \
  psycopg-pool==3.3.4
start_postgres

cat >main.py <<'PY'
import asyncio, logging, os
from procrastinate import App, PsycopgConnector, RetryStrategy, exceptions, testing

logging.disable()

async def run(name, connector):
    app = App(connector=connector)
    manager = app.job_manager
    applied = []

    @app.task(name="write", lock="account", pass_context=True, retry=RetryStrategy(max_attempts=3, wait=3))
    async def write(context, version):
        if version == 1 and context.job.attempts == 0:
            raise ConnectionError
        applied.append(version)

    @app.task(name="sync", queueing_lock="sync")
    async def sync():
        pass

    async with app.open_async():
        if name == "PostgreSQL":
            await app.schema_manager.apply_schema_async()

        # Two writes share a lock, and the first one fails once.
        await write.defer_async(version=1)
        await write.defer_async(version=2)
        while len(applied) < 2:
            await app.run_worker_async(wait=False, listen_notify=False)
            await asyncio.sleep(0.5)
        print(f"{name}: versions are written in the order {applied}")

        # A worker fetches a job and dies. The next job with that queueing lock is deferred before the recovery.
        await sync.defer_async()
        await manager.fetch_job(queues=None, worker_id=await manager.register_worker())
        await sync.defer_async()
        await asyncio.sleep(2)

        [stalled] = await manager.get_stalled_jobs(seconds_since_heartbeat=1)
        try:
            await manager.retry_job(stalled)
            outcome = "succeeds"
        except exceptions.UniqueViolation:
            outcome = "raises UniqueViolation"
        statuses = sorted(job.status for job in await manager.list_jobs_async(task="sync"))
        print(f"{name}: the recovery {outcome}, and leaves {statuses}")

asyncio.run(run("PostgreSQL", PsycopgConnector(kwargs={"host": os.path.abspath("data"), "user": "postgres"})))
asyncio.run(run("in memory", testing.InMemoryConnector()))
PY
seen=$(venv/bin/python main.py)
want="PostgreSQL: versions are written in the order [1, 2]
PostgreSQL: the recovery raises UniqueViolation, and leaves ['doing', 'todo']
in memory: versions are written in the order [2, 1]
in memory: the recovery succeeds, and leaves ['todo', 'todo']"

printf 'expected: both connectors behave alike\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
