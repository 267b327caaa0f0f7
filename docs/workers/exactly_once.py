#!/usr/bin/env python3
"""Inserts each line of a growing file, $EVENTS/<partition>, into a Postgres table, exactly once.

    create table lines (partition text, number bigint, line text);  -- and the tables of consumer/exactlyonce/schema.sql
    DATABASE_URL=… EVENTS=/var/events tenure run --dev --group orders/billing --partition-ids a,b,c -- exactly_once.py

The worker resumes from the position in the database, not from the checkpoint, so it reinserts the missing lines after
a restore from a backup. docs/exactly-once.md#other-languages describes the limitations.
"""

import json
import os
import random
import sys
import time

import psycopg

group, partition = os.environ["TENURE_WORKER_GROUP"], os.environ["TENURE_WORKER_PARTITION"]
reports = os.fdopen(3, "w", buffering=1)  # line-buffered
# Without autocommit, a query outside a "with" block would start a transaction that is never committed.
db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
db.prepare_threshold = None  # PgBouncer loses prepared statements.

# Fence off the previous worker, wait for its transaction, and read how many lines it has handled.
epoch = random.getrandbits(63)
id, handled = db.execute("""insert into tenure_part (handler, consumer_group, part, epoch, position)
    values ('lines', %s, %s, %s, '0') on conflict (handler, consumer_group, part) do update set epoch = excluded.epoch
    returning id, position""", (group, partition, epoch)).fetchone()
reported = int(os.environ.get("TENURE_WORKER_SEQUENCE_NUMBER", -1)) + 1
if reported > handled:
    print(f"the checkpoint covers {reported} lines, but the database only {handled}: continuing there", file=sys.stderr)

# The record must be unchanged since this worker last read or wrote it. Otherwise it exits, and the next one rereads it.
UNCHANGED = "id = %s and epoch = %s and position::text::bigint = %s"
CHANGED = "the record has changed: the database was restored, or another worker has replaced this one"


def insert(lines):
    """Inserts the next lines and records them, in one transaction. A transaction for each line would be far slower."""
    global handled
    with db.transaction():
        # If this worker is cut off, Postgres aborts the transaction after 10 s, which unblocks the next one.
        if db.execute(f"""update tenure_part set position = %s::text::json where {UNCHANGED}
                and set_config('idle_in_transaction_session_timeout', '10s', true) <> ''""",
                (handled + len(lines), id, epoch, handled)).rowcount == 0:
            sys.exit(CHANGED)
        db.execute("""insert into lines select %s, %s + n - 1, line
            from unnest(%s::text[]) with ordinality batch (line, n)""", (partition, handled, lines))
    handled += len(lines)
    print(json.dumps({"sequence_number": handled - 1}), file=reports)
    lines.clear()


with open(os.path.join(os.environ["EVENTS"], partition)) as events:
    number, line, batch, verified = 0, "", [], time.monotonic()
    while True:
        line += events.readline()
        if not line.endswith("\n"):  # the line is not complete yet
            if batch:
                insert(batch)
            elif time.monotonic() - verified > 5:  # Detect a restore even while idle.
                if not db.execute(f"select 1 from tenure_part where {UNCHANGED}", (id, epoch, handled)).fetchone():
                    sys.exit(CHANGED)
                verified = time.monotonic()
            time.sleep(0.1)
            continue
        if number >= handled:
            batch.append(line.rstrip("\n"))
            if len(batch) == 100:
                insert(batch)
        number, line = number + 1, ""
