#!/usr/bin/env bash
# pyncette 1.1.0 (Python, distributed scheduler) acquires leases that have already expired when it works through a
# backlog.
#
# Needs:    Python 3.11 with venv.
# Expected: a lease of 4 s lasts about 4 s from its acquisition, so it protects a job that takes 1 s.
# Seen:     a scheduler reads the clock once, and dates all leases from that moment until it has started every job that
#           was due. Once the backlog has taken longer than a lease, each new lease is expired from the start, even with
#           batches of one. At its next poll, the scheduler takes over its own running job, and repeats it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  pyncette==1.1.0 aiosqlite==0.22.1 croniter==8.0.1

cat >main.py <<'PY'
import asyncio
from datetime import datetime, timedelta, timezone
from pyncette import Pyncette

async def scenario(backlog):
    app = Pyncette(concurrency_limit=1, batch_size=1)
    sent, expired = [], []

    @app.dynamic_task(lease_duration=timedelta(seconds=4))
    async def send(context):
        state = await context.app_context.get_task(context.task)
        expired.append(state.locked_until < datetime.now(timezone.utc))
        await asyncio.sleep(1)
        sent.append(context.args["invoice"])

    async with app.create() as scheduler:
        # The invoices come due while no scheduler runs.
        for invoice in range(1, backlog + 1):
            await scheduler.schedule_task(send, str(invoice), execute_at=datetime.now(timezone.utc), invoice=invoice)

        # One scheduler starts, and runs until none is left.
        running = asyncio.create_task(scheduler.run())
        while (await scheduler.list_tasks(send)).tasks:
            await asyncio.sleep(0.2)
        scheduler.shutdown()
        await running
    print(f"backlog of {backlog}: sent {sent}, a job started with an expired lease: {any(expired)}")

for backlog in [2, 8]:
    asyncio.run(asyncio.wait_for(scenario(backlog), 60))
PY
seen=$(venv/bin/python main.py)
want='backlog of 2: sent [1, 2], a job started with an expired lease: False
backlog of 8: sent [1, 2, 3, 4, 5, 6, 7, 8, 8], a job started with an expired lease: True'

printf 'expected: each lease is valid, and each invoice is sent once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
