#!/usr/bin/env bash
# soniq 0.1.0 (Python, job queue on PostgreSQL) gives a job to a second worker while the first one is finishing it
# during a graceful shutdown. Takes about three minutes.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: after SIGTERM, a worker keeps its running jobs until they finish or its shutdown timeout elapses.
# Seen:     heartbeats end at the signal, not at the exit. If the drain outlasts the heartbeat timeout, a peer presumes
#           the worker dead, and both run the job concurrently. The same job is safe for that long before the signal.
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

# The first two are the lowest values that soniq accepts.
export SONIQ_HEARTBEAT_TIMEOUT=60 SONIQ_CLEANUP_INTERVAL=10
export SONIQ_SHUTDOWN_TIMEOUT=300
venv/bin/soniq setup >log.soniq 2>&1 || { cat log.soniq >&2; exit 1; }

cat >main.py <<'PY'
import asyncio, os, subprocess, sys
from pathlib import Path
from soniq import Soniq

app = Soniq()
workers = []

@app.job(name="export")
async def export(report: str):
    for _ in range(250):
        Path(f"{report}.{os.getpid()}").touch()
        await asyncio.sleep(1)

def start_worker():
    workers.append(subprocess.Popen(["venv/bin/soniq", "worker", "main:app", "--concurrency", "4"], stdout=sys.stderr))
    return workers[-1]

async def runs(worker, report, within=60):
    for _ in range(within):
        await asyncio.sleep(1)
        if Path(f"{report}.{worker.pid}").exists():
            return True
    return False

async def main():
    # Heartbeats protect a job that runs for longer than their timeout.
    old = start_worker()
    await app.enqueue(export, report="sales")
    assert await runs(old, "sales")
    new = start_worker()
    print("before SIGTERM, the new worker runs the job:", await runs(new, "sales", within=80))

    # A deployment asks the old worker to finish its job and exit.
    old.terminate()
    print("after SIGTERM, the new worker runs the job:", await runs(new, "sales", within=120))
    Path(f"sales.{old.pid}").unlink()
    print("the old worker still runs it:", await runs(old, "sales"))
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
want='before SIGTERM, the new worker runs the job: False
after SIGTERM, the new worker runs the job: True
the old worker still runs it: True'

printf 'expected: only the old worker runs the job\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
