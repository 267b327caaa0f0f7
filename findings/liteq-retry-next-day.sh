#!/usr/bin/env bash
# liteq 0.2.1 (Python, task queue on SQLite) logs that it will retry a task in 20 seconds, and waits until the next day.
#
# Needs:    Python 3.11 with venv, SQLite 3.35.
# Expected: an idle worker runs a retry, or a scheduled task, when it is due.
# Seen:     neither runs on the day that it is due, even in UTC. Due times are compared with SQLite's clock as text.
#           They have a T after the date where the clock has a space, so they sort later until the date changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile liteq==0.2.1

cat >main.py <<'PY'
import io, logging, re, threading, time
from datetime import datetime, timedelta
from liteq.core import get_task_status, task
from liteq.db import init_db
from liteq.worker import Worker

# The scenario must not span midnight.
while not '00:01' <= time.strftime('%H:%M') <= '23:57':
    time.sleep(1)

log = io.StringIO()
logging.basicConfig(stream=log, level=logging.INFO, force=True)
init_db()
failures = {'failed once'}

@task(max_retries=3)
def send(name):
    if name in failures:
        failures.remove(name)
        raise ConnectionError('the mail server is restarting')

ids = {'failed once': send.delay('failed once')}
for name, age in ('due a second ago', timedelta(seconds=1)), ('due yesterday', timedelta(days=1)):
    ids[name] = send.schedule(datetime.now() - age, name)

worker = Worker(['default'], 1)
threading.Timer(45, setattr, (worker, 'shutdown', True)).start()
worker.run()

print('logged:', *re.findall(r'retrying in \w+', log.getvalue()))
for name, task_id in ids.items():
    print(f"after 45s, {name}: {get_task_status(task_id)['status']}")
PY
seen=$(TZ=UTC timeout 300 venv/bin/python main.py)
want='logged: retrying in 20s
after 45s, failed once: pending
after 45s, due a second ago: pending
after 45s, due yesterday: done'

printf 'expected: all three tasks are done\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
