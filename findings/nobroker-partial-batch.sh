#!/usr/bin/env bash
# nobroker 0.1.2 (Python, queue on an append-only log) recovers part of a failed batch, so its retry duplicates jobs.
#
# Needs:    Linux, Python 3.11 with venv.
# Expected: as enqueue_many documents, a batch is atomic: recovery drops all of it if its write was incomplete.
# Seen:     each job has its own checksum, and nothing marks the end of a batch. Recovery drops only the torn job, and
#           keeps those before it. A limit on the file's size stands in for a full disk.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile nobroker==0.1.2

cat >main.py <<'PY'
from errno import errorcode
from resource import RLIMIT_FSIZE, getrlimit, setrlimit
from nobroker import Queue

batch = [{"invoice": number, "text": "x" * 4000} for number in range(1, 5)]

def invoices(jobs):
    return [job.payload["invoice"] for job in jobs]

# The log runs out of space in the middle of the third invoice.
with Queue("invoices") as queue:
    soft, hard = getrlimit(RLIMIT_FSIZE)
    setrlimit(RLIMIT_FSIZE, (10_000, hard))
    try:
        queue.enqueue_many(batch)
    except OSError as error:
        print("the batch fails:", errorcode[error.errno])
    setrlimit(RLIMIT_FSIZE, (soft, hard))

# With space available again, the producer reopens the queue and retries the batch.
with Queue("invoices") as queue:
    print(f"after recovery: repaired {queue.recovery.repaired}, queued {invoices(queue.list_jobs())}")
    queue.enqueue_many(batch)
    print("delivered after the retry:", invoices(queue.lease(10)))
PY
seen=$(timeout 120 venv/bin/python -B main.py 2>log.main) || { cat log.main >&2; exit 1; }
want='the batch fails: EFBIG
after recovery: repaired True, queued [1, 2]
delivered after the retry: [1, 2, 1, 2, 3, 4]'

printf 'expected: recovery leaves the queue empty, and the retry delivers each invoice once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
