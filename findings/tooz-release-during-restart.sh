#!/usr/bin/env bash
# tooz 9.2.0 (Python, etcd driver) keeps renewing a lock whose block has ended while etcd was restarting.
#
# Needs:    Debian 12, Python 3.11.
# Expected: if the release at the end of `with lock:` fails, the lock expires after its timeout.
# Seen:     the block raises a connection error, and the heartbeat renews the lock again when etcd is back. No worker can
#           run the job, not even the same one, until its coordinator stops. The driver removes a lock from those that
#           it renews only after a successful release.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

# This installs etcd and finds a free port. The program then starts and stops etcd itself.
start_etcd
kill $!
wait

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check tooz==9.2.0 etcd3gw==2.8.0
cat >main.py <<'PY'
import atexit
import logging
import os
import subprocess
import time
from tooz import coordination

logging.disable()

def start_etcd():
    url = f"http://{os.environ['ENDPOINT']}"
    etcd = subprocess.Popen(["usr/bin/etcd", "--listen-client-urls", url, "--advertise-client-urls", url,
                             "--listen-peer-urls", "http://127.0.0.1:0"], stderr=subprocess.PIPE, text=True)
    atexit.register(stop_etcd, etcd)
    next(line for line in etcd.stderr if "client requests on" in line)
    return etcd

def stop_etcd(etcd):
    etcd.terminate()
    etcd.wait()

def start_worker(name):
    worker = coordination.get_coordinator(f"etcd3+http://{os.environ['ENDPOINT']}?lock_timeout=10", name)
    worker.start(start_heart=True)
    return worker

def attempt(worker):
    return "gets the lock" if worker.get_lock(b"invoices").acquire(blocking=False) else "is refused"

etcd = start_etcd()
first = start_worker(b"worker-1")
second = start_worker(b"worker-2")

# The operator restarts etcd just as the job ends.
try:
    with first.get_lock(b"invoices"):
        stop_etcd(etcd)
except coordination.ToozConnectionError:
    print("the job ends: ToozConnectionError")
start_etcd()

time.sleep(40)
print(f"four lock timeouts later: worker-1 {attempt(first)}, worker-2 {attempt(second)}")

first.stop()
time.sleep(13)
print(f"after worker-1 has stopped: worker-2 {attempt(second)}")
second.stop()
PY
seen=$(venv/bin/python main.py)
want='the job ends: ToozConnectionError
four lock timeouts later: worker-1 is refused, worker-2 is refused
after worker-1 has stopped: worker-2 gets the lock'

printf 'expected: the lock is free one timeout after etcd is back\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
