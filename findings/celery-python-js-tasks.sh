#!/usr/bin/env bash
# celery-node 0.5.9 (npm) runs tasks from Celery 5.2.6 (Python) at the wrong time, and only the first one of a chain.
#
# Needs:    Debian 12, Node 20, Python 3.
# Expected: workers in Python and Node handle a task alike. Its message says when it starts and expires, and which task
#           follows it.
# Seen:     the Node worker reads only the name and the arguments. It sends a reminder for tomorrow at once, and makes
#           an offer that has expired. An order is packed, but never shipped. There is no error or warning.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . celery-node@0.5.9 >/dev/null
# Redis, Celery and what they need are those of Debian 12.
{
  apt-get download redis-server redis-tools libjemalloc2 liblzf1 python3-celery=5.2.6-5 python3-amqp python3-billiard \
    python3-click python3-kombu python3-packaging python3-redis python3-tz python3-vine
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.py <<'PY'
import os
from celery import Celery

app = Celery(broker=f"redis+socket://{os.getcwd()}/redis.socket")
app.send_task("remind", countdown=24 * 3600)
app.send_task("offer", expires=-60)
(app.signature("pack") | app.signature("ship")).apply_async()
PY
cat >main.js <<'JS'
const celery = require('celery-node')

const worker = celery.createWorker('redis://', 'redis://')
worker.conf.CELERY_BROKER_OPTIONS = worker.conf.CELERY_BACKEND_OPTIONS = { path: 'redis.socket' }
const ran = []
for (const task of ['remind', 'offer', 'pack', 'ship']) worker.register(task, () => ran.push(task))
console.info = () => {}
worker.start()
setTimeout(() => {
  console.log(`the worker runs ${ran.join(', ')}`)
  process.exit()
}, 3000)
JS
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) \
  usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
PYTHONPATH=usr/lib/python3/dist-packages /usr/bin/python3 -S main.py
seen=$(node main.js)
want='the worker runs remind, offer, pack'

printf 'expected: the worker runs pack, ship\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
