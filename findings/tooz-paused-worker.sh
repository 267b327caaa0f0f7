#!/usr/bin/env bash
# tooz 3.1.0 (Python, shares work in OpenStack's services) gives a worker no more work after a pause.
#
# Needs:    Debian 12, Python 3.
# Expected: a worker that stops for a while, such as on a virtual machine that is moved, loses its customers to the
#           others. When it goes on, it gets its share back.
# Seen:     it gets none until it restarts. The others have removed it from the group, and its heartbeats go on, but do
#           not add it again. There is no error. The worker only seems to have nothing to do.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

# Redis, the Python package and what they need are those of Debian 12.
{
  apt-get download redis-server redis-tools libjemalloc2 liblzf1 python3-tooz=3.1.0-3 python3-futurist python3-iso8601 \
    python3-msgpack python3-netaddr python3-netifaces python3-oslo.i18n python3-oslo.serialization python3-oslo.utils \
    python3-packaging python3-redis python3-stevedore python3-tenacity python3-tz
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >worker.py <<'PY'
import sys
from tooz import coordination

url, name = sys.argv[1:]
coordinator = coordination.get_coordinator(url, name.encode())
coordinator.start(start_heart=True)
group = coordinator.join_partitioned_group(b"invoices")
for _ in sys.stdin:  # Each line is a question for its number of customers.
    coordinator.run_watchers()
    print(sum(group.belongs_to_self(f"customer-{i}") for i in range(300)), flush=True)
PY
cat >main.py <<'PY'
import os
import signal
import subprocess
import sys
import time

url = f"redis://{os.getcwd()}/redis.socket?membership_timeout=5"
workers = {}

def customers(name):
    workers[name].stdin.write("\n")
    workers[name].stdin.flush()
    return int(workers[name].stdout.readline())

def report(event, *names):
    print(f"customers {event}:", ", ".join(f"{name} has {customers(name)}" for name in names))

for name in "worker-1", "worker-2", "worker-3":
    workers[name] = subprocess.Popen([sys.executable, "-S", "worker.py", url, name], text=True,
                                     stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    customers(name)
report("at the start", *workers)
share = customers("worker-2")
workers["worker-1"].send_signal(signal.SIGSTOP)
while customers("worker-2") == share:
    time.sleep(0.1)
report("while worker-1 pauses", "worker-2", "worker-3")
workers["worker-1"].send_signal(signal.SIGCONT)
time.sleep(15)
report("15 seconds after its pause", *workers)
for worker in workers.values():
    worker.kill()
PY
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) \
  usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
seen=$(PYTHONPATH=usr/lib/python3/dist-packages /usr/bin/python3 -S main.py)
want='customers at the start: worker-1 has 129, worker-2 has 68, worker-3 has 103
customers while worker-1 pauses: worker-2 has 156, worker-3 has 144
customers 15 seconds after its pause: worker-1 has 0, worker-2 has 156, worker-3 has 144'

printf 'expected: in the end, worker-1 has 129 again\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
