#!/usr/bin/env bash
# tailback 1.0.0 (Python, rate-limited job queue) ignores a queue's rate limit when it retries the queue's only job.
#
# Needs:    Debian 12, python3.12 with venv.
# Expected: a queue with an interval of one hour delivers at most one job an hour, including retries.
# Seen:     the time of the last delivery is stored in a key that expires with the job's timeout. If the queue is empty
#           by then, a retry or a new job is delivered immediately. With a backlog, the limit holds.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  tailback==1.0.0 redis==8.2.1 hiredis==3.5.0 msgpack==1.2.4
start_redis 0

cat >main.py <<'PY'
import os, time
from tailback.sync import Tailback

def connect(name, job_timeout_ms):
    queue = Tailback({
        'queue': {'key_prefix': name, 'job_expire_interval': job_timeout_ms, 'job_requeue_interval': 1000,
                  'default_job_requeue_limit': -1},
        'redis': {'db': 0, 'conn_type': 'unix_sock', 'unix_socket_path': os.environ['REDIS_SOCKET'],
                  'password': '', 'clustered': False},
    })
    queue.initialize()

    def send(job):
        queue.enqueue(payload={}, interval=3_600_000, job_id=job, queue_id='customer', queue_type='sms')

    def receive():
        return queue.dequeue(queue_type='sms').get('job_id', '-')

    return queue, send, receive

# A job fails by not being finished, and is requeued after its timeout of 1 s.
for name, jobs in (('backlog', ['a', 'b']), ('alone', ['a'])):
    queue, send, receive = connect(name, 1000)
    for job in jobs:
        send(job)
    deliveries = []
    for _ in range(4):
        deliveries.append(receive())
        time.sleep(1.5)
        queue.requeue()
    print(f'failing job, {name}:', *deliveries)

# Each job succeeds, and the next one arrives 1.5 s later.
for name, job_timeout_ms in (('60', 60_000), ('1', 1000)):
    queue, send, receive = connect(name, job_timeout_ms)
    deliveries = []
    for job in 'abcd':
        send(job)
        deliveries.append(receive())
        if deliveries[-1] != '-':
            queue.finish(queue_type='sms', queue_id='customer', job_id=deliveries[-1])
        time.sleep(1.5)
    print(f'new jobs, timeout of {name} s:', *deliveries)
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='failing job, backlog: a - - -
failing job, alone: a a a a
new jobs, timeout of 60 s: a - - -
new jobs, timeout of 1 s: a b c d'

printf 'expected: only the first of four polls gets a job\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
