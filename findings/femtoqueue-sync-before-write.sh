#!/usr/bin/env bash
# femtoqueue 0.4.2 (Python, queue in files) syncs a job's file while it is still empty, and then writes the job.
#
# Needs:    Linux, strace, Python 3.11 with venv.
# Expected: with sync_after_write, which is offered against power loss, a job is on disk when push or schedule returns.
# Seen:     a small job is still in Python's buffer during the fsync. No sync follows its write or the rename that
#           publishes it. This script shows the order of the system calls, and does not simulate a power loss.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile femtoqueue==0.4.2

cat >main.py <<'PY'
import sys, time
from femtoqueue import FemtoQueue

queue = FemtoQueue("order-queue", "producer", sync_after_write=True)
if sys.argv[1] == "push":
    queue.push(b"order 1")
else:
    queue.schedule(b"order 2", int((time.time() + 60) * 1_000_000))
PY

# calls runs one method, and lists its writes, syncs and renames within the queue's directory.
calls() {
  timeout 120 strace -y -o trace -e 'trace=/write|sync|rename' venv/bin/python -B main.py "$1" || exit 1
  echo "$1: $(grep order-queue trace | sed 's/(.*//; s/^rename.*/rename/' | paste -sd ' ')"
}
seen=$(calls push; calls schedule)
want='push: fsync write rename
schedule: fsync write rename'

printf 'expected: write, fsync, rename, and an fsync of the directory\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
