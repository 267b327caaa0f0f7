#!/usr/bin/env bash
# dramatiq-dashboard 0.4.0 (Python) deletes a delayed job, which still runs when it is due.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a job that is deleted before it is due never runs.
# Seen:     a running worker keeps delayed jobs in memory until they are due. The dashboard lists these jobs, but its
#           Delete button changes only Redis. It then shows no delayed job, and the worker enqueues its copy on time.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile dramatiq-dashboard==0.4.0 dramatiq==1.17.1 \
  redis==4.6.0 werkzeug==3.1.3
start_redis

cat >main.py <<'PY'
import dramatiq, os, re, time
from dramatiq.brokers.redis import RedisBroker
from dramatiq_dashboard import DashboardApp
from werkzeug.test import Client

broker = RedisBroker(url=f"unix://{os.environ['REDIS_SOCKET']}", middleware=[])
dramatiq.set_broker(broker)
app = DashboardApp(broker, prefix="")
browser = Client(app)
runs = []

@dramatiq.actor
def send(name):
    runs.append(name)

def wait_for(condition):
    while not condition():
        time.sleep(0.05)

def press_delete():
    page = browser.get("/queues/default/delayed").text
    form = re.search('action="/delete-message".*?</form>', page, re.S)[0]
    fields = dict(re.findall(r'name="(.*?)" value="(.*?)"', form))
    response = browser.post("/delete-message", data=fields)
    assert response.status_code in (302, 303), response.status

def report(moment):
    print(f"{moment}: {app.iface.get_queue('default').jobs_delayed} delayed, {runs.count('reminder')} sent")

# A worker is running, and a reminder is due later.
worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=100)
worker.start()
send.send_with_options(args=["reminder"], delay=10_000)
wait_for(lambda: broker.client.llen("dramatiq:default.DQ") == 0)
report("at first")

# The operator deletes the reminder.
press_delete()
report("after the deletion")

# A later job marks that the due time has passed.
send.send_with_options(args=["marker"], delay=11_000)
wait_for(lambda: "marker" in runs)
worker.stop()
report("after the due time")
PY
seen=$(timeout 120 venv/bin/python main.py)
want='at first: 1 delayed, 0 sent
after the deletion: 0 delayed, 0 sent
after the due time: 0 delayed, 1 sent'

printf 'expected: the deleted reminder is never sent\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
