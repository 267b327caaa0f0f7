#!/usr/bin/env bash
# sqlalchemy-celery-beat 0.9.1 (Python, Celery Beat on SQL) does not start a new job while other jobs are being added.
#
# Needs:    Python 3.11 with venv.
# Expected: a new tenant's job first runs one interval after it was added, regardless of other tenants.
# Seen:     each change to the table reloads all jobs. A job that has never run counts its interval from the reload, and
#           that time is not stored. It waits until the table has been unchanged for a whole interval, so a daily job
#           never starts if a tenant signs up every few hours. Jobs that have run before are not affected.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  sqlalchemy-celery-beat==0.9.1 celery==5.7.0 SQLAlchemy==2.1.10

cat >main.py <<'PY'
import time
from celery import Celery
from sqlalchemy_celery_beat.models import IntervalSchedule, Period, PeriodicTask
from sqlalchemy_celery_beat.schedulers import DatabaseScheduler

sent = []

class RecordingScheduler(DatabaseScheduler):
    def apply_entry(self, entry, producer=None):
        sent.append(entry.name)

app = Celery(broker="memory://")
app.conf.beat_dburi = "sqlite:///schedule.db"
scheduler = RecordingScheduler(app=app)

def add_job(name, seconds):
    with scheduler.Session() as session:
        interval = IntervalSchedule(every=seconds, period=Period.SECONDS)
        session.add(interval)
        session.flush()
        session.add(PeriodicTask(name=name, task="poll", schedule_model=interval))
        session.commit()

def run_for(seconds):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        scheduler.tick()
        time.sleep(0.1)

def report(period):
    print(f"{period}: old job ran {'old' in sent}, new job ran {'new' in sent}")
    sent.clear()

add_job("old", seconds=5)
while not sent:
    run_for(1)
sent.clear()

add_job("new", seconds=5)
for signup in range(20):
    add_job(f"tenant-{signup}", seconds=86400)
    run_for(1)
report("a signup each second for 4 intervals")

run_for(10)
report("no signup for 2 intervals")
PY
seen=$(timeout 180 venv/bin/python main.py)
want='a signup each second for 4 intervals: old job ran True, new job ran False
no signup for 2 intervals: old job ran True, new job ran True'

printf 'expected: both jobs run in both periods\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
