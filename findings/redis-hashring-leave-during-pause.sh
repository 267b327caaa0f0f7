#!/usr/bin/env bash
# redis-hashring 0.7.0 (Python, divides keys among workers) leaves all keys without an owner if one of two workers stops
# gracefully while the other is paused for longer than the node timeout of 60 seconds.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: the paused worker resumes, finds that it is the only member, and owns every key.
# Seen:     it first handles the notification of the departure, and reads a ring in which its own heartbeat has expired.
#           So it owns nothing. Its next heartbeat makes it a live member again, but only refreshes existing entries,
#           which notifies no worker. Since a worker reads the ring only when notified, the keys have no owner until the
#           membership changes again. If the other worker stops after that heartbeat, the first owns every key.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check redis-hashring==0.7.0 redis==8.2.1 xxhash==4.1.0
start_redis

cat >worker.py <<'PY'
import os, sys
from redis import Redis
from redis_hashring import RingNode

# The worker answers each line with the number of tenants that it owns, and stops at the end of its input.
with RingNode(Redis(unix_socket_path=os.environ["REDIS_SOCKET"]), sys.argv[1]) as node:
    for _ in sys.stdin:
        print(sum(node.contains(f"tenant-{n}") for n in range(100)), flush=True)
PY

cat >main.py <<'PY'
import os, signal, subprocess, sys, time
from concurrent.futures import ThreadPoolExecutor
from redis import Redis

def start(ring):
    worker = subprocess.Popen([sys.executable, "worker.py", ring], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                              text=True, bufsize=1)
    owned(worker)
    return worker

def owned(worker):
    worker.stdin.write("\n")
    return int(worker.stdout.readline())

def scenario(when):
    alice, bob = start(when), start(when)
    time.sleep(2)

    # Alice is paused for 65 seconds.
    alice.send_signal(signal.SIGSTOP)
    time.sleep(2)
    if when == "during":
        bob.communicate()
    time.sleep(63)
    alice.send_signal(signal.SIGCONT)

    # Her next heartbeat is due within 10 seconds.
    time.sleep(15)
    if when == "after":
        bob.communicate()

    # Alice gets time for many heartbeats, and for a cleanup of the ring, which is due every 120 seconds.
    time.sleep(60)
    [(_, heartbeat)] = Redis(unix_socket_path=os.environ["REDIS_SOCKET"]).zrange(when, 0, 0, withscores=True)
    live = time.time() - heartbeat < 20
    tenants = owned(alice)
    alice.communicate()
    return f"bob stops {when} alice's pause: her heartbeat is fresh: {live}, she owns {tenants} of 100 tenants"

with ThreadPoolExecutor() as pool:
    print(*pool.map(scenario, ["after", "during"]), sep="\n")
PY
seen=$(venv/bin/python main.py)
want="bob stops after alice's pause: her heartbeat is fresh: True, she owns 100 of 100 tenants
bob stops during alice's pause: her heartbeat is fresh: True, she owns 0 of 100 tenants"

printf 'expected: alice owns all tenants in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
