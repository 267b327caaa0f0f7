#!/usr/bin/env bash
# sqlalchemy-celery-beat 0.9.1 (Python, Celery Beat on SQL) repeats a daily job after one failed write.
#
# Needs:    Python 3.11 with venv.
# Expected: if the time of a job's last run cannot be stored, the next sync stores it.
# Seen:     sync logs the database error, but has already removed the job from its set of unsaved jobs. Later syncs
#           succeed without writing it. When any other job is added, the running scheduler reloads the old time, and
#           sends the job again.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  sqlalchemy-celery-beat==0.9.1 celery==5.7.0 SQLAlchemy==2.1.10

cat >main.py <<'PY'
import logging, sqlite3, time
from datetime import datetime, timedelta, timezone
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
logging.disable(logging.ERROR)

def add_daily_job(name, hours_since_last_run):
    last_run = datetime.now(timezone.utc) - timedelta(hours=hours_since_last_run)
    with scheduler.Session() as session:
        interval = IntervalSchedule(every=1, period=Period.DAYS)
        session.add(interval)
        session.flush()
        session.add(PeriodicTask(name=name, task="invoice", schedule_model=interval, last_run_at=last_run))
        session.commit()

def tick():
    for _ in range(15):
        scheduler.tick()
        time.sleep(0.1)

def scenario(tenant, locked):
    add_daily_job(tenant, hours_since_last_run=25)
    tick()
    before = sent.count(tenant)

    # Beat syncs periodically. Another client holds the write lock for longer than the driver's timeout of 5 s.
    other = sqlite3.connect("schedule.db")
    if locked:
        other.execute("BEGIN IMMEDIATE")
    scheduler.sync()
    other.close()

    # The database is available again, and an unrelated tenant signs up.
    scheduler.sync()
    add_daily_job(f"after-{tenant}", hours_since_last_run=0)
    tick()
    print(f"{tenant}, database locked {locked}: sent {before}, after a sync and a new tenant {sent.count(tenant)}")

tick()
scenario("alice", locked=False)
scenario("bob", locked=True)
PY
seen=$(timeout 180 venv/bin/python main.py)
want='alice, database locked False: sent 1, after a sync and a new tenant 1
bob, database locked True: sent 1, after a sync and a new tenant 2'

printf 'expected: each daily job is sent once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
