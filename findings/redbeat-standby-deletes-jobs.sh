#!/usr/bin/env bash
# celery-redbeat 2.4.2 (Python, Celery Beat on Redis) lets a standby delete the leader's jobs.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a scheduler that waits for the lock does not affect the leader, even if its own list of tenants is partial.
# Seen:     before it asks for the lock, a starting scheduler deletes each job from beat_schedule that it does not have
#           itself. The leader keeps its lock and its configuration, but no longer sends these jobs, even after the
#           standby is gone.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  celery-redbeat==2.4.2 celery==5.7.0 kombu==5.7.0 packaging==26.4 redis==8.2.1
start_redis

cat >main.py <<'PY'
import os, subprocess, sys, time
from contextlib import contextmanager
from pathlib import Path
from redis import Redis

# Each tenant's job goes to a queue of its own, once a second.
Path("app.py").write_text("""
import os
from celery import Celery

socket = os.environ["REDIS_SOCKET"]
app = Celery(broker=f"redis+socket://{socket}")
app.conf.redbeat_redis_url = f"unix://{socket}"
app.conf.redbeat_lock_timeout = 60
app.conf.beat_max_loop_interval = 1
app.conf.beat_schedule = {tenant: {"task": "poll", "schedule": 1, "options": {"queue": tenant}}
                          for tenant in os.environ["TENANTS"].split()}
""")
redis = Redis(unix_socket_path=os.environ["REDIS_SOCKET"])
tenants = ["alice", "bob", "carol"]

@contextmanager
def beat(name, listed, until):
    log = Path(name + ".log")
    log.touch()
    process = subprocess.Popen([sys.executable, "-m", "celery", "-q", "-A", "app", "beat", "-l", "debug", "-f", log,
                                "-S", "redbeat.RedBeatScheduler"], env=os.environ | {"TENANTS": " ".join(listed)})
    try:
        while until not in log.read_text():
            assert process.poll() is None, log.read_text()
            time.sleep(0.1)
        yield
        assert process.poll() is None, log.read_text()
    finally:
        process.kill()
        process.wait()

def report(event):
    time.sleep(1)
    redis.delete(*tenants)
    time.sleep(4)
    served = " ".join(tenant for tenant in tenants if redis.llen(tenant)) or "no tenant"
    print(f"{event}: jobs for {served}, lock", "unchanged" if redis.get("redbeat::lock") == lock else "changed")

with beat("leader", tenants, until="Acquired lock"):
    lock = redis.get("redbeat::lock")
    report("leader alone")

    with beat("partial", ["alice"], until="Acquiring lock"):
        report("standby that lists only alice")
    with beat("empty", [], until="Acquiring lock"):
        report("standby that lists no tenant")
    report("both standbys are gone")
PY
seen=$(timeout 180 venv/bin/python main.py)
want='leader alone: jobs for alice bob carol, lock unchanged
standby that lists only alice: jobs for alice, lock unchanged
standby that lists no tenant: jobs for no tenant, lock unchanged
both standbys are gone: jobs for no tenant, lock unchanged'

printf 'expected: jobs for alice bob carol throughout\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
