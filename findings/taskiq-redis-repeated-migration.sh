#!/usr/bin/env bash
# taskiq-redis 1.2.4 (Python) sends a one-off task again at each restart, if a migration keeps the old schedules.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: with_migrate_from(old, delete_schedules=False) copies each schedule once, and keeps the old store for a
#           rollback.
# Seen:     each start of the scheduler copies all schedules again, and nothing records that they were migrated. A
#           one-off task that was sent is overdue again, and a task that was canceled after the migration is sent too.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  taskiq==0.13.0 taskiq-redis==1.2.4 redis==8.2.1 pydantic==2.14.4
start_redis

cat >app.py <<'PY'
import os
from taskiq import TaskiqScheduler
from taskiq_redis import ListQueueBroker, ListRedisScheduleSource, RedisScheduleSource

URL = f"unix://{os.environ['REDIS_SOCKET']}"
broker = ListQueueBroker(URL, queue_name="tasks")
old = RedisScheduleSource(URL, prefix="old")
new = ListRedisScheduleSource(URL, prefix="new").with_migrate_from(old, delete_schedules=os.environ["DELETE"] == "yes")
scheduler = TaskiqScheduler(broker, [new])

@broker.task
async def charge(order):
    pass
PY

cat >main.py <<'PY'
import asyncio, json, os, signal, sys
from datetime import datetime, timedelta, timezone
from redis.asyncio import Redis
from app import URL, charge, new, old

redis = Redis.from_url(URL)

async def run_scheduler(title):
    scheduler = await asyncio.create_subprocess_exec("venv/bin/taskiq", "scheduler", "app:scheduler", stdout=sys.stderr)
    await asyncio.sleep(8)
    scheduler.send_signal(signal.SIGINT)
    await scheduler.wait()

    messages = await redis.lpop("tasks", 10) or []
    print(f"  {title} sends", sorted(json.loads(message)["args"][0] for message in messages))

async def main():
    await redis.flushall()
    print("old schedules are deleted:", os.environ["DELETE"])

    # The old store has order 1, which is due, and order 2, which is due after the first scheduler has stopped.
    now = datetime.now(timezone.utc)
    await charge.schedule_by_time(old, now, 1)
    second = await charge.schedule_by_time(old, now + timedelta(seconds=12), 2)
    await run_scheduler("the first start")

    # The application, which now uses the new store, cancels order 2. The scheduler restarts after its due time.
    await new.delete_schedule(second.schedule_id)
    await asyncio.sleep(5)
    await run_scheduler("a restart")

asyncio.run(main())
PY
seen=$(for delete in yes no; do DELETE=$delete venv/bin/python main.py || exit; done 2>log.python) ||
  { cat log.python >&2; exit 1; }
want='old schedules are deleted: yes
  the first start sends [1]
  a restart sends []
old schedules are deleted: no
  the first start sends [1]
  a restart sends [1, 2]'

printf 'expected: a restart sends nothing\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
