#!/usr/bin/env bash
# celery-leased-beat 0.1.0a1 (Python, leader election for Celery Beat) sends a daily job again each time a standby takes
# over.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a job that the leader has sent today is not sent again after a graceful handover.
# Seen:     with LeasedPersistentScheduler, which the README's example uses, hosts share only the lock. A standby does
#           not advance its own schedule, so when it is elected, it treats each job that came due while it waited as
#           missed. The script waits up to 70 s for the job's minute.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  celery-leased-beat==0.1.0a1 celery==5.7.0 kombu==5.7.0 redis==8.2.1
start_redis

cat >main.py <<'PY'
import os, time
from datetime import datetime, timedelta, timezone
from celery import Celery
from celery.schedules import crontab
from celery_leased_beat.scheduler import LeasedPersistentScheduler
from redis import Redis

socket = os.environ["REDIS_SOCKET"]
redis = Redis(unix_socket_path=socket)
due = (datetime.now(timezone.utc) + timedelta(seconds=70)).replace(second=0, microsecond=0)

def start(host):
    app = Celery(broker=f"redis+socket://{socket}")
    app.conf.beat_schedule = {"daily": {"task": "invoices", "schedule": crontab(hour=due.hour, minute=due.minute)}}
    app.conf.CELERY_LEASE_URL = f"unix://{socket}"
    return LeasedPersistentScheduler(app, schedule_filename=host)

def run_until(deadline):
    while time.time() < deadline:
        for scheduler in hosts.values():
            scheduler.tick()
        time.sleep(0.2)

# Alice ticks first, so she leads when the job comes due.
hosts = {host: start(host) for host in ["alice", "bob", "carol"]}
run_until(due.timestamp() + 3)
print("three hosts run, jobs sent:", redis.llen("celery"))

# A rollout stops one host after another.
for host in ["alice", "bob"]:
    hosts.pop(host).close()
    run_until(time.time() + 3)
    print(host, "has stopped, jobs sent:", redis.llen("celery"))
hosts["carol"].close()
PY
seen=$(venv/bin/python main.py)
want='three hosts run, jobs sent: 1
alice has stopped, jobs sent: 2
bob has stopped, jobs sent: 3'

printf 'expected: the daily job is sent once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
