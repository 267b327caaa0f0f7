#!/usr/bin/env bash
# firm-queue 1.0.0 (Python, job queue on SQL databases) ignores a job's concurrency limit when an operator retries it.
#
# Needs:    Python 3.11 with venv.
# Expected: jobs with one concurrency key and a limit of 1 run one at a time, even after retry_all_failed().
# Seen:     the retry marks each job as ready without acquiring the key's semaphore, and workers do not check it. So the
#           jobs that failed one by one during an outage all run concurrently afterwards.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile firm-queue==1.0.0 firm-core==1.0.0 \
  SQLAlchemy==2.1.10 alembic==1.20.1 croniter==8.0.1

cat >main.py <<'PY'
import threading, time
from firm.queue import configure, job, maintenance, schema
from firm.queue.worker import run_ready

runtime = configure(database_url="sqlite:///jobs.db")
schema.create_all(runtime.engine)
running = []
overlaps = []
bank_is_down = True

@job(concurrency={"key": lambda account: account, "to": 1})
def settle(account):
    running.append(account)
    time.sleep(2)
    overlaps.append(len(running))
    running.pop()
    if bank_is_down:
        raise ConnectionError("the bank is down")

def work():
    while run_ready(runtime, limit=1):
        pass

def run_three_workers():
    overlaps.clear()
    workers = [threading.Thread(target=work) for _ in range(3)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    return f"{len(overlaps)} runs, at most {max(overlaps)} at a time"

# Three jobs for one account fail.
for _ in range(3):
    settle.enqueue("account-1")
print("during the outage:", run_three_workers())

# The bank is back, and the operator retries them.
bank_is_down = False
print("retried:", maintenance.retry_all_failed(runtime))
print("after the retry:", run_three_workers())
PY
seen=$(venv/bin/python main.py)
want='during the outage: 3 runs, at most 1 at a time
retried: 3
after the retry: 3 runs, at most 3 at a time'

printf 'expected: at most 1 at a time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
