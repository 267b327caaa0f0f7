#!/usr/bin/env bash
# pgqueuer 1.6.0 (Python, job queue) never advances a schedule's next run in its in-memory mode.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: as with PostgreSQL, a daily job runs once a day, whichever other schedules exist.
# Seen:     in memory, the job stays due after its first run, and runs again whenever the scheduler wakes up for another
#           schedule. A test with only one schedule does not show this, because the scheduler sleeps until the next day.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pgqueuer==1.6.0 asyncpg==0.32.0 croniter==8.0.1 \
  pydantic==2.14.4 pydantic-settings==2.16.4
start_postgres

cat >main.py <<'PY'
import asyncio, os
from datetime import datetime, timedelta, timezone
import asyncpg
from pgqueuer import AsyncpgDriver, PgQueuer, Queries

def add_frequent_job(queue):
    @queue.schedule("poll", "* * * * * */2")  # The sixth field is the second.
    async def poll(schedule):
        pass

    return queue

async def observe(name, queue):
    # The daily report is due in five seconds.
    due = datetime.now(timezone.utc) + timedelta(seconds=5)
    runs = []

    @queue.schedule("report", f"{due.minute} {due.hour} * * * {due.second}")
    async def report(schedule):
        runs.append(schedule)

    running = asyncio.create_task(queue.run())
    await asyncio.sleep(20)
    queue.shutdown.set()
    await running
    return f"{name}: runs of the daily job: {len(runs) if len(runs) < 3 else '3 or more'}"

async def main():
    connection = await asyncpg.connect(user="postgres", host=os.path.abspath("data"))
    driver = AsyncpgDriver(connection)
    await Queries(driver).install()

    results = await asyncio.gather(
        observe("PostgreSQL, with a frequent job", add_frequent_job(PgQueuer(driver))),
        observe("memory, alone", PgQueuer.in_memory()),
        observe("memory, with a frequent job", add_frequent_job(PgQueuer.in_memory())),
    )
    print(*results, sep="\n")
    await connection.close()

asyncio.run(main())
PY
seen=$(TZ=UTC venv/bin/python main.py)
want='PostgreSQL, with a frequent job: runs of the daily job: 1
memory, alone: runs of the daily job: 1
memory, with a frequent job: runs of the daily job: 3 or more'

printf 'expected: the daily job runs once in these 20 seconds\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
