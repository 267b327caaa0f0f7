#!/usr/bin/env python3
"""Prints each line of a growing file, $EVENTS/<partition>, and continues where the previous worker stopped.

    EVENTS=/var/events tenure run --dev --group orders/billing --partition-ids a,b,c -- docs/workers/worker.py
"""

import json
import os
import signal
import sys
import time

draining = False


def drain(*_):
    global draining
    draining = True


signal.signal(signal.SIGTERM, drain)
reports = os.fdopen(3, "w", buffering=1)  # line-buffered
responses = os.fdopen(4)


def checkpoint(offset):
    """Reports the position in the file and waits for the response."""
    print(json.dumps({"offset": str(offset)}), file=reports)
    outcome, _, reason = responses.readline().strip().partition(" ")
    if outcome != "durable":
        sys.exit(f"the checkpoint is {outcome or 'not answered'}: {reason}")


offset = int(os.environ.get("TENURE_WORKER_OFFSET", "0"))
with open(os.path.join(os.environ["EVENTS"], os.environ["TENURE_WORKER_PARTITION"]), "rb") as events:
    while not draining:
        events.seek(offset)
        event = events.readline()
        if not event.endswith(b"\n"):  # the line is not complete yet
            time.sleep(0.1)
            continue
        print(event.decode().rstrip("\n"), flush=True)
        offset += len(event)
        checkpoint(offset)
reports.close()  # required before reading the responses until EOF
