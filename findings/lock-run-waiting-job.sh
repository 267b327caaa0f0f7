#!/usr/bin/env bash
# philiprehberger-lock-run 0.2.0 (Python, locks for scheduled scripts) does not protect a job that had to wait.
#
# Needs:    Python 3 with venv, Linux.
# Expected: a lock excludes other jobs, whether its holder acquired it immediately or after waiting.
# Seen:     a waiting job keeps the lock file open, and the holder deletes that file on release. The waiter then locks
#           the deleted file. For as long as it runs, another job can create a new file, lock it, and run concurrently.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile philiprehberger-lock-run==0.2.0

cat >main.py <<'PY'
import subprocess, sys, time
from philiprehberger_lock_run import LockError, lock

# A job holds the lock until its input is closed.
if sys.argv[1:]:
    print('started', flush=True)
    try:
        with lock('backup', timeout=int(sys.argv[1]), lock_dir='.'):
            print('runs', flush=True)
            sys.stdin.read()
    except LockError:
        print('is refused')
    sys.exit()

def start(timeout):
    command = [sys.executable, __file__, str(timeout)]
    job = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    job.stdout.readline()
    return job

def try_another():
    with start(0) as job:
        return job.stdout.readline().strip()

# Job 2 starts to wait while job 1 holds the lock.
with start(0) as first:
    print(f'job 1 {first.stdout.readline().strip()}, and another job {try_another()}')
    second = start(60)
    time.sleep(3)

# Job 1 has exited, and job 2 acquires the lock.
with second:
    print(f'job 2 {second.stdout.readline().strip()}, and another job {try_another()}')
PY
seen=$(timeout 120 venv/bin/python main.py)
want='job 1 runs, and another job is refused
job 2 runs, and another job runs'

printf 'expected: the other job is refused both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
