#!/usr/bin/env bash
# persist-queue 1.1.0 (Python, queue on SQLite) reports a backlog as empty, and a drained queue as not empty.
#
# Needs:    Python 3.11 with venv.
# Expected: the size of a SQLiteAckQueue describes the stored queue, as its acked_count does.
# Seen:     each instance counts the messages when it opens, and then tracks only its own calls. The consumer misses the
#           backlog, its size becomes negative as it works, and the producer's never falls. ready_count does query the
#           database, but omits messages that have not been delivered yet.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile persist-queue==1.1.0

cat >main.py <<'PY'
from persistqueue import SQLiteAckQueue

producer, consumer = SQLiteAckQueue("orders"), SQLiteAckQueue("orders")

def report(step):
    for name, queue in ("producer", producer), ("consumer", consumer):
        print(f"{step}, {name}: size {queue.size}, empty {queue.empty()}, ready {queue.ready_count()}, acked {queue.acked_count()}")

for number in range(3):
    producer.put({"order": number})
report("sent")

for _ in range(3):
    consumer.ack(consumer.get(block=False))
report("drained")
PY
seen=$(timeout 120 venv/bin/python main.py 2>log.main) || { cat log.main >&2; exit 1; }
want='sent, producer: size 3, empty False, ready 0, acked 0
sent, consumer: size 0, empty True, ready 0, acked 0
drained, producer: size 3, empty False, ready 0, acked 3
drained, consumer: size -3, empty False, ready 0, acked 3'

printf 'expected: both sides report a size of 3, and then of 0\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
