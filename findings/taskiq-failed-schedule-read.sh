#!/usr/bin/env bash
# taskiq 0.13.0 (Python) runs all daily jobs again after one failed read of their schedules.
#
# Needs:    Python 3.11 with venv.
# Expected: a job with an interval of one day runs once a day while its scheduler is up, even if a read fails.
# Seen:     the scheduler logs the error and treats the source as empty. It then forgets when each missing job has last
#           run. After the next successful read, all jobs with an interval are new, and are sent immediately.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile taskiq==0.13.0

cat >main.py <<'PY'
import asyncio, logging
from datetime import timedelta
from taskiq import InMemoryBroker, ScheduledTask, ScheduleSource, TaskiqScheduler
from taskiq.cli.scheduler.run import SchedulerLoop

logging.disable(logging.ERROR)
broker = InMemoryBroker(await_inplace=True)
runs = []

@broker.task(task_name="invoice")
async def invoice(tenant):
    runs.append(tenant)

class Tenants(ScheduleSource):
    """Lists one daily job for each tenant. The list never changes."""

    reads = 0
    failures_left = 0

    async def get_schedules(self):
        self.reads += 1
        if self.failures_left:
            self.failures_left -= 1
            raise ConnectionError("the tenant database is restarting")
        return [ScheduledTask(schedule_id=tenant, task_name="invoice", args=[tenant], kwargs={}, labels={},
                              interval=timedelta(days=1)) for tenant in ["alice", "bob", "carol"]]

source = Tenants()

async def report(event):
    target = source.reads + 4
    while source.reads < target:
        await asyncio.sleep(0.1)
    print(f"{event}: {len(runs)} invoices for {len(set(runs))} tenants")

async def main():
    loop = SchedulerLoop(TaskiqScheduler(broker, [source]))
    scheduler = asyncio.create_task(loop.run(update_interval=timedelta(seconds=1)))
    await report("after the start")
    await report("after 4 more reads")

    for event in ["after one failed read", "after another"]:
        source.failures_left = 1
        await report(event)
    scheduler.cancel()

asyncio.run(main())
PY
seen=$(timeout 180 venv/bin/python main.py)
want='after the start: 3 invoices for 3 tenants
after 4 more reads: 3 invoices for 3 tenants
after one failed read: 6 invoices for 3 tenants
after another: 9 invoices for 3 tenants'

printf 'expected: 3 invoices throughout\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
