#!/usr/bin/env bash
# rq-dashboard-fast 0.9.2 (Python) fails a dead worker's job when a page is read, and the failure callback never runs.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: reading the job counts changes no job, so the next worker runs the abandoned job's failure callback.
# Seen:     the dashboard counts jobs with get_job_ids, which in RQ 3.1.0 first cleans up abandoned jobs. A standalone
#           dashboard cannot import the callback, so it logs the error and marks the job as failed. The next worker
#           finds nothing to clean up.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile rq-dashboard-fast==0.9.2 rq==3.1.0 \
  redis==8.2.1 fastapi==0.170.9 httpx==0.29.0
start_redis

mkdir app
cat >app/shop.py <<'PY'
import os

def ship():
    os._exit(0)  # The worker dies during the job.

def refund(job, connection, *error):
    connection.incr(f"refunds:{job.id}")
PY

cat >main.py <<'PY'
import logging, os, subprocess, time
from fastapi.testclient import TestClient
from redis import Redis
from rq import Callback, Queue
from rq_dashboard_fast import RedisQueueDashboard

logging.disable(logging.ERROR)
url = f"unix://{os.environ['REDIS_SOCKET']}"
redis = Redis.from_url(url)
dashboard = TestClient(RedisQueueDashboard(url, prefix=""))

def work(queue):
    # Only workers have the application's code.
    subprocess.run(["venv/bin/rq", "worker", "--burst", "--quiet", "--url", url, "--path", "app",
                    "--worker-class", "rq.SimpleWorker", queue.name], check=True, capture_output=True)

for name in "unwatched", "watched":
    queue = Queue(name, connection=redis)
    job = queue.enqueue("shop.ship", on_failure=Callback("shop.refund"))
    work(queue)

    # Skip the wait for the dead worker's lease on the job to expire.
    started = queue.started_job_registry.key
    redis.zadd(started, {entry: time.time() - 5 for entry in redis.zrange(started, 0, -1)})

    if name == "watched":
        dashboard.get("/queues/json").raise_for_status()
    before = job.get_status().value

    work(queue)
    refunds = int(redis.get(f"refunds:{job.id}") or 0)
    print(f"{name}: {before} before the next worker, {job.get_status().value} after it, refunds {refunds}")
PY
seen=$(timeout 300 venv/bin/python -W ignore main.py)
want='unwatched: started before the next worker, failed after it, refunds 1
watched: failed before the next worker, failed after it, refunds 0'

printf 'expected: one refund, even if the dashboard is open\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
