#!/usr/bin/env bash
# rq-rediscron 0.1.10 (Python, schedules for RQ that are stored in Redis) cannot update a job after its function is
# renamed, and then stops scheduling other jobs too.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: registering the same ID with the new function updates the job, as it does for a new queue.
# Seen:     each read of a stored job imports its function, and register() reads the old job first. So it raises an
#           error, as do listing the jobs and the documented fetch().delete(). The job stays first among those that are
#           due, so the scheduler raises that error before it reaches the others, even after a restart.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  rq-rediscron==0.1.10 rq==3.1.0 redis==8.2.1 croniter==8.0.1
start_redis

cat >main.py <<'PY'
import subprocess, sys
from pathlib import Path

SETUP = """
import os, tasks
from redis import Redis
from rediscron import RedisCronJob, RedisCronScheduler
redis = Redis(unix_socket_path=os.environ["REDIS_SOCKET"])
scheduler = RedisCronScheduler(redis, logging_level="ERROR")
"""

# Each step runs in a new process, with the code that is deployed at the time.
def step(name, code):
    result = subprocess.run([sys.executable, "-Bc", SETUP + code], capture_output=True, text=True, timeout=60)
    outcome = result.stderr.splitlines()[-1].split(":")[0] if result.returncode else result.stdout.strip() or "ok"
    print(f"{name}: {outcome}")

Path("tasks.py").write_text("def bill(): pass\ndef report(): pass\n")
step("register billing", "scheduler.register(tasks.bill, 'default', id='billing', interval=1)")
step("register reports", "scheduler.register(tasks.report, 'reports', id='reports', interval=1)")
step("rename the queue", "scheduler.register(tasks.bill, 'billing', id='billing', interval=1)")
RUN_ONCE = "scheduler.register_birth(); print(len(scheduler.enqueue_jobs())); scheduler.register_death()"
step("jobs enqueued", RUN_ONCE)

# The next release renames one function.
Path("tasks.py").write_text("def send_invoices(): pass\ndef report(): pass\n")
step("rename the function", "scheduler.register(tasks.send_invoices, 'billing', id='billing', interval=1)")
step("list", "scheduler.get_all_jobs()")
step("delete", "RedisCronJob.fetch('billing', redis).delete()")
step("start", "scheduler.start()")
step("restart", "scheduler.start()")
step("reports since the release", "print(redis.llen('rq:queue:reports') - 1)")
PY
seen=$(venv/bin/python main.py)
want='register billing: ok
register reports: ok
rename the queue: ok
jobs enqueued: 2
rename the function: AttributeError
list: AttributeError
delete: AttributeError
start: AttributeError
restart: AttributeError
reports since the release: 0'

printf 'expected: the job is updated, and reports are still enqueued\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
