#!/usr/bin/env bash
# queue-max 0.2.0 (Python, task queue) fails a rate-limited job permanently if its error also mentions port 443.
#
# Needs:    Python 3 with venv.
# Expected: a job that gets HTTP 429 is retried with a backoff, as the documentation says.
# Seen:     the first number from 400 to 499 in the error's text is taken for the status. urllib3 names the port first,
#           so 443 counts as a client error, and the job fails on its first attempt, with three retries left. A delay in
#           that range has the same effect if the text does not have the status before it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  queue-max==0.2.0 urllib3==2.8.1
cat >main.py <<'PY'
import queue
from queue_max import Queue, Worker
from urllib3 import HTTPResponse, HTTPSConnectionPool, Retry

# urllib3 builds the error, as it does when its own retries of a 429 have run out. Nothing is sent.
def call_api(payload):
    pool = HTTPSConnectionPool('api.example.com', payload['port'])
    Retry(total=0, status_forcelist=[429]).increment('GET', '/rates', HTTPResponse(status=429), _pool=pool)

def ask_for_delay(payload):
    raise RuntimeError(f"rate limited, retry after {payload['seconds']} s")

def scenario(name, handler, payload):
    jobs = Queue(shards=1, max_retries=3, data_dir=name)
    jobs.enqueue(payload)

    failures = queue.Queue()
    worker = Worker('worker', handler, jobs, on_job_error=lambda **failure: failures.put(failure))
    worker.start()
    failures.get(timeout=30)
    worker.stop()
    print(f"{name}: waiting for a retry {jobs.get_pending_count()}, failed {len(jobs.get_failed_jobs())}")

scenario('429 from port 8443', call_api, {'port': 8443})
scenario('429 from port 443', call_api, {'port': 443})
scenario('delay of 300 s', ask_for_delay, {'seconds': 300})
scenario('delay of 420 s', ask_for_delay, {'seconds': 420})
PY
seen=$(timeout 120 venv/bin/python main.py 2>stderr) || { cat stderr >&2; exit 1; }
want='429 from port 8443: waiting for a retry 1, failed 0
429 from port 443: waiting for a retry 0, failed 1
delay of 300 s: waiting for a retry 1, failed 0
delay of 420 s: waiting for a retry 0, failed 1'

printf 'expected: each job waits for a retry\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
