#!/usr/bin/env bash
# dirlock 0.3 (Python, locks made of directories) releases a job's lock when the job terminates a child process.
#
# Needs:    Python 3 with venv, Linux.
# Expected: the lock is held until its holder leaves the with block.
# Seen:     importing dirlock installs a SIGTERM handler that removes all held locks. Forked children inherit both the
#           handler and the list of locks. Leaving a multiprocessing pool sends SIGTERM to its remaining workers, which
#           remove their parent's lock. A second job acquires it, while the first still reports that it holds it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile dirlock==0.3

cat >main.py <<'PY'
import multiprocessing, subprocess, sys, time
from dirlock import DirLock, LockTimeoutException

if sys.argv[1:] == ['second']:
    try:
        with DirLock('report', timeout_interval=0):
            print('acquires the lock')
    except LockTimeoutException:
        print('is refused')
    sys.exit()

def second_job():
    return subprocess.check_output([sys.executable, __file__, 'second'], text=True).strip()

def query(seconds):
    started.wait()
    time.sleep(seconds)

fork = multiprocessing.get_context('fork')
started = fork.Barrier(2)
with DirLock('report') as lock:
    # The job queries two replicas, and continues with the first answer.
    with fork.Pool(2) as pool:
        next(pool.imap_unordered(query, [0, 60]))
        print('while the pool runs, a second job', second_job())

    print('after the pool, a second job', second_job())
    print('the first job reports that it holds the lock:', lock.acquired)
PY
seen=$(timeout 120 venv/bin/python main.py)
want='while the pool runs, a second job is refused
after the pool, a second job acquires the lock
the first job reports that it holds the lock: True'

printf 'expected: the second job is refused both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
