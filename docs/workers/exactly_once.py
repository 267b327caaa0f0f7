#!/usr/bin/env python3
"""Inserts each line of a growing file, $EVENTS/<partition>, into a Postgres table, exactly once.

    create table lines (partition text, number bigint, line text);  -- and the tables of balancer/exactlyonce/schema.sql
    DATABASE_URL=… EVENTS=/var/events tenure run --dev --group orders/billing --partition-ids a,b,c -- exactly_once.py
"""

import json
import os
import random
import sys
import time

import psycopg

group, partition = os.environ["TENURE_WORKER_GROUP"], os.environ["TENURE_WORKER_PARTITION"]
reports = os.fdopen(3, "w", buffering=1)  # line by line
# Without autocommit, a query outside of a "with" would begin a transaction that nobody commits.
db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
db.prepare_threshold = None  # PgBouncer loses prepared statements.

# This replaces the previous worker, waits for its transaction, and reads how many lines it has handled.
run = random.getrandbits(63)
id, handled = db.execute("""insert into tenure_part (handler, consumer_group, part, run, position)
    values ('lines', %s, %s, %s, '0') on conflict (handler, consumer_group, part) do update set run = excluded.run
    returning id, position""", (group, partition, run)).fetchone()

with open(os.path.join(os.environ["EVENTS"], partition)) as events:
    number, line = 0, ""
    while True:
        line += events.readline()
        if not line.endswith("\n"):  # the line is not complete yet
            time.sleep(0.1)
            continue
        if number >= handled:
            with db.transaction():
                # If this worker is cut off, Postgres ends the transaction after 10 s. The next worker waits for that.
                if db.execute("""update tenure_part set position = %s::text::json where id = %s and run = %s
                        and set_config('idle_in_transaction_session_timeout', '10s', true) <> ''""",
                        (number + 1, id, run)).rowcount == 0:
                    sys.exit("another worker has replaced this one")
                db.execute("insert into lines values (%s, %s, %s)", (partition, number, line.rstrip("\n")))
            print(json.dumps({"sequence_number": number}), file=reports)
        number, line = number + 1, ""
