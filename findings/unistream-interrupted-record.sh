#!/usr/bin/env bash
# unistream 0.1.2 (Python) skips the record that a consumer was handling when it died.
#
# Needs:    Python 3 with venv.
# Expected: the checkpoint tracks each record, with a lock that expires. After a restart, the consumer handles the
#           interrupted record again, or at least sends it to process_failed_record.
# Seen:     the restarted consumer resumes the batch, but handles only records that are pending or failed. The
#           interrupted one is still in progress, so it is skipped, and the pointer moves past it. It also keeps the
#           batch from finishing: the next call reads no new records, and reports that the stream is closed. So does
#           the first call after another restart.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile unistream==0.1.2

cat >main.py <<'PY'
import os, sys
from pathlib import Path
from unistream.checkpoints.simple import SimpleCheckpoint
from unistream.consumers.simple import SimpleConsumer
from unistream.exc import StreamIsClosedError
from unistream.records.dataclass import DataClassRecord

run = int(sys.argv[1])
orders = Path("orders.log")
if run == 1:
    orders.write_text("".join(DataClassRecord(id=f"order {n}").serialize() + "\n" for n in range(1, 7)))

class Billing(SimpleConsumer):
    def process_record(self, record):
        if run == 1 and record.id == "order 2":
            print(f"run {run}: the process exits during {record.id}", flush=True)
            os._exit(0)
        print(f"run {run}: {record.id} is billed")

    def process_failed_record(self, record):
        print(f"run {run}: {record.id} is reported as failed")

checkpoint = SimpleCheckpoint.load("checkpoint.json", "records.json")
consumer = Billing.new(DataClassRecord, orders, Path("failed.log"), checkpoint, limit=3)
try:
    for _ in range(3):
        consumer.process_batch()
except StreamIsClosedError:
    print(f"run {run}: StreamIsClosedError, with the pointer at {checkpoint.start_pointer} of 6")
PY
seen=$(for run in 1 2 3; do venv/bin/python main.py "$run"; done)
want='run 1: order 1 is billed
run 1: the process exits during order 2
run 2: order 3 is billed
run 2: StreamIsClosedError, with the pointer at 3 of 6
run 3: StreamIsClosedError, with the pointer at 3 of 6'

printf 'expected: after the restart, orders 2 to 6 are billed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
