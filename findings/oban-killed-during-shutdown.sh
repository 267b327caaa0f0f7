#!/usr/bin/env bash
# oban 0.7.0 (Python, job queue on PostgreSQL) repeats finished jobs if a worker is killed during its shutdown.
#
# Needs:    Debian 12, python3.12 with venv, g++ (to build the dependency erlpack).
# Expected: a job that finishes during a graceful shutdown is recorded as promptly as at any other time.
# Seen:     once stop() is called, results stay in memory while the queue waits for its slowest job. If the worker is
#           killed meanwhile, jobs that finished seconds earlier run again. A kill without stop() repeats none of them.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile oban==0.7.0 'psycopg[binary]==3.3.11' \
  psycopg-pool==3.3.4 erlpack==1.0.1 orjson==3.13.0
start_postgres

cat >main.py <<'PY'
import asyncio, os, signal, subprocess, sys
from pathlib import Path
from oban import Oban, job, schema, testing

URL = f"postgresql://postgres@/postgres?host={os.path.abspath('data')}"
started = asyncio.Semaphore(0)

@job()
async def send_invoice(order):
    started.release()
    await asyncio.sleep(2)
    with open("sent", "a") as sent:
        print(order, file=sent)

@job()
async def export():
    started.release()
    await asyncio.sleep(10)

async def first_worker(ending):
    oban = Oban(pool=await Oban.create_pool(URL), queues={"default": 4}, leadership=False)
    await oban.start()
    for _ in range(4):
        await asyncio.wait_for(started.acquire(), 30)

    # The kill comes four seconds after the invoices are sent, while the export is still running.
    asyncio.get_running_loop().call_later(6, signal.raise_signal, signal.SIGKILL)
    if ending == "stop, then kill":
        await oban.stop()
    await asyncio.sleep(30)

async def main():
    pool = await Oban.create_pool(URL)
    await schema.install(pool)

    for ending in ("kill", "stop, then kill"):
        oban = Oban(pool=pool, queues={"default": 4}, lifeline={"interval": 1, "rescue_after": 15})
        await testing.reset_oban(oban)
        Path("sent").write_text("")
        jobs = [await oban.enqueue(send_invoice.new(order)) for order in (1, 2, 3)]
        jobs.append(await oban.enqueue(export.new()))
        assert subprocess.run([sys.executable, "main.py", ending]).returncode == -signal.SIGKILL

        # A second worker recovers and completes what the first one has left.
        async with oban, asyncio.timeout(90):
            for enqueued in jobs:
                while (await oban.get_job(enqueued.id)).state != "completed":
                    await asyncio.sleep(0.5)
        print(f"{ending}: sent", *sorted(Path("sent").read_text().split()))

    await pool.close()

asyncio.run(first_worker(sys.argv[1]) if sys.argv[1:] else main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='kill: sent 1 2 3
stop, then kill: sent 1 1 2 2 3 3'

printf 'expected: each invoice is sent once in both runs\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
