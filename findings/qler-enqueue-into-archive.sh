#!/usr/bin/env bash
# qler 0.5.1 (Python, job queue) stores a new job in the archive if its process is listing the archive at that moment.
#
# Needs:    python3.12 with venv.
# Expected: archived_jobs is read-only, as its documentation says, and a concurrent enqueue adds its job to the queue.
# Seen:     archived_jobs points the process's job model at the archive table until its query returns. A concurrent
#           enqueue succeeds, but writes to that table. The job stays pending there, and no worker can claim it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  qler==0.5.1 sqler==1.2026.4.4 aiosqlite==0.22.1 pydantic==2.14.4

cat >main.py <<'PY'
import asyncio
from qler import Queue

async def scenario(name, concurrent):
    queue = Queue(f'{name}.db')
    try:
        await queue.enqueue('mail.welcome')

        # As in a web service, one request lists the archive, and another enqueues a job.
        if concurrent:
            await asyncio.gather(queue.archived_jobs(), queue.enqueue('mail.invoice'))
        else:
            await queue.archived_jobs()
            await queue.enqueue('mail.invoice')

        claimed = []
        while job := await queue.claim_job('worker', ['default']):
            claimed.append(job.task)
        archived = [f'{job.task} ({job.status})' for job in await queue.archived_jobs()]
        print(f"{name}: claimed {' '.join(sorted(claimed))}; archived {' '.join(archived) or 'none'}")
    finally:
        await queue.close()

asyncio.run(scenario('sequential', False))
asyncio.run(scenario('concurrent', True))
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='sequential: claimed mail.invoice mail.welcome; archived none
concurrent: claimed mail.welcome; archived mail.invoice (pending)'

printf 'expected: both jobs are claimed, and none is archived\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
