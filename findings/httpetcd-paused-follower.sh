#!/usr/bin/env bash
# httpetcd 0.3.3 (Python) loses a lock while one etcd follower is paused, although it has all three endpoints.
#
# Needs:    Debian 12, Python 3.11.
# Expected: after a request has timed out, the client tries another endpoint, as it does after a refused connection.
# Seen:     a read timeout raises the same ConnectionError, but does not change the endpoint. Every renewal goes to the
#           paused follower, and the lock expires. If the follower is killed instead, the client fails over.
set -euo pipefail
source "$(dirname "$0")/lib/etcd-cluster.bash"
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

start_cluster '' '' ''
make_leader 1

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check httpetcd==0.3.3 requests==2.27.1
cat >main.py <<'PY'
import os
import signal
import sys
import time
from httpetcd import clients, exceptions

follower_pid = int(sys.argv[1])
endpoints = sys.argv[2:]

def connect(endpoints):
    return clients.get_wrapped_client(endpoints=endpoints, namespace="jobs", timeout=2)

# A client picks its first endpoint at random. This returns a client that has picked member 3.
def connect_to_follower():
    while True:
        client = connect(endpoints)
        if client.kvlock._session._endpoint.startswith(endpoints[2] + "/"):
            return client

def renew_for_two_ttls(label, lock, key):
    outcomes = []
    deadline = time.monotonic() + 20
    while time.monotonic() < deadline:
        try:
            lock.refresh()
            outcome = "success"
        except exceptions.ConnectionError:
            outcome = "ConnectionError"
        if outcomes[-1:] != [outcome]:
            outcomes.append(outcome)
        time.sleep(0.5)

    try:
        connect(endpoints[:1]).kvlock.acquire(key, ttl=10)
        rival = "gets the lock"
    except exceptions.KVLockAlreadyOccupied:
        rival = "is refused"
    print(f"{label}: renewals end in {', then '.join(outcomes)}; another worker {rival}")

holder = connect_to_follower()
lock = holder.kvlock.acquire("invoices", ttl=10)
os.kill(follower_pid, signal.SIGSTOP)
renew_for_two_ttls("paused follower", lock, "invoices")
os.kill(follower_pid, signal.SIGCONT)
time.sleep(5)

holder = connect_to_follower()
lock = holder.kvlock.acquire("reports", ttl=10)
os.kill(follower_pid, signal.SIGKILL)
renew_for_two_ttls("killed follower", lock, "reports")
PY

# The redirections hide the shell's notice that the follower was killed.
follower=$(jobs -p | tail -1)
{
  timeout 120 venv/bin/python main.py "$follower" "${urls[@]:1:3}" >seen 2>&3
  wait "$follower" || true
} 3>&2 2>/dev/null
seen=$(<seen)
want='paused follower: renewals end in ConnectionError; another worker gets the lock
killed follower: renewals end in ConnectionError, then success; another worker is refused'

printf 'expected: in both cases, the holder fails over and keeps its lock\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
