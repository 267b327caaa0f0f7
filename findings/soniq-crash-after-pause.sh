#!/usr/bin/env bash
# soniq 0.1.0 (Python, job queue on PostgreSQL) does not recover a dead worker's job if that worker once missed its
# heartbeat timeout. Takes about four minutes.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a worker that was presumed dead either exits or becomes active again, so its later jobs can be recovered.
# Seen:     it keeps claiming jobs and sending heartbeats, but its status stays "stopped". The sweep requeues jobs only
#           when it changes a worker from "active" to "stopped". So when this worker really dies, its job stays in
#           "processing", while the job of a worker that died later is recovered.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile soniq==0.1.0 asyncpg==0.32.0 pydantic==2.14.4 \
  pydantic-settings==2.16.4 croniter==8.0.1
start_postgres
export SONIQ_DATABASE_URL="postgresql://postgres@/postgres?host=$dir/data" PYTHONPATH=$dir

# These are the lowest values that soniq accepts.
export SONIQ_HEARTBEAT_TIMEOUT=60 SONIQ_CLEANUP_INTERVAL=10
venv/bin/soniq setup >log.soniq 2>&1 || { cat log.soniq >&2; exit 1; }

cat >main.py <<'PY'
import asyncio, asyncpg, os, signal, subprocess, sys
from pathlib import Path
from soniq import Soniq

app = Soniq()
workers = []

@app.job(name="export")
async def export(report: str):
    Path(f"{report}.{os.getpid()}").touch()
    await asyncio.sleep(200)

def start_worker():
    workers.append(subprocess.Popen(["venv/bin/soniq", "worker", "main:app", "--concurrency", "4"], stdout=sys.stderr))
    return workers[-1]

async def starts(worker, report, within=60):
    for _ in range(within):
        await asyncio.sleep(1)
        if Path(f"{report}.{worker.pid}").exists():
            return True
    return False

async def main():
    db = await asyncpg.connect(os.environ["SONIQ_DATABASE_URL"])

    async def wait_for_record(worker, condition):
        for _ in range(120):
            await asyncio.sleep(1)
            if status := await db.fetchval(f"SELECT status FROM soniq_workers WHERE pid = $1 AND {condition}", worker.pid):
                return status
        raise TimeoutError(condition)

    # An idle worker pauses until its peer presumes it dead.
    paused = start_worker()
    await wait_for_record(paused, "status = 'active'")
    await asyncio.sleep(2)
    paused.send_signal(signal.SIGSTOP)
    peer = start_worker()
    await wait_for_record(paused, "status = 'stopped'")
    peer.terminate()
    peer.wait()

    # It resumes, and later dies during a job.
    paused.send_signal(signal.SIGCONT)
    print("status with a fresh heartbeat:", await wait_for_record(paused, "last_heartbeat > now() - interval '10 s'"))
    await app.enqueue(export, report="sales")
    print("the resumed worker starts a new job:", await starts(paused, "sales"))
    paused.kill()

    # For comparison, a worker that never paused dies during a job too.
    other = start_worker()
    await app.enqueue(export, report="stock")
    assert await starts(other, "stock")
    other.kill()

    fresh = start_worker()
    print("the other worker has its job recovered:", await starts(fresh, "stock", within=120))
    print("the resumed worker has its job recovered:", await starts(fresh, "sales", within=25))
    print("status of that job:", await db.fetchval("SELECT status FROM soniq_jobs WHERE args::text LIKE '%sales%'"))
    await db.close()
    await app.close()

if __name__ == "__main__":
    try:
        asyncio.run(main())
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='status with a fresh heartbeat: stopped
the resumed worker starts a new job: True
the other worker has its job recovered: True
the resumed worker has its job recovered: False
status of that job: processing'

printf 'expected: both jobs are recovered\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
