#!/usr/bin/env bash
# etcd-sdk-python 0.0.7 (Python) rejects every request after a rolling restart of etcd, and thereby loses its lock.
#
# Needs:    Debian 12, Python 3.11.
# Expected: with failover enabled, a holder survives a restart of one member at a time. If every endpoint has failed
#           once, the client tries them again.
# Seen:     one failure excludes an endpoint for time_retry, by default five minutes, even if no other is left. The
#           cluster is healthy, but each renewal raises NoServerAvailableError without a request, and the lock expires.
set -euo pipefail
source "$(dirname "$0")/lib/etcd-cluster.bash"
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

start_cluster '' '' ''
mapfile -t -O 1 pids < <(jobs -p)

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check etcd-sdk-python==0.0.7 grpcio==1.86.1 \
  protobuf==7.37.1
cat >main.py <<'PY'
import sys
import pyetcd

endpoints = [pyetcd.Endpoint("127.0.0.1", url.split(":")[2], secure=False) for url in sys.argv[1:]]
client = pyetcd.MultiEndpointEtcd3Client(endpoints, timeout=5, failover=True)
lock = client.lock("invoices", ttl=20)
assert lock.acquire()

# For each line of input, this renews the lock with up to three attempts. It reports the result and the member in use.
for _ in sys.stdin:
    for attempt in range(3):
        try:
            result = "succeeds" if lock.refresh()[0].TTL > 0 else "finds the lease expired"
            break
        except Exception as error:
            result = f"raises {type(error).__name__}"
    print(endpoints.index(client.endpoint_in_use) + 1, result, flush=True)
PY
coproc holder { exec venv/bin/python main.py "${urls[@]:1:3}"; }
renew() {
  echo >&"${holder[1]}"
  read -r -t 60 in_use result <&"${holder[0]}"
}

# restart N stops member N, has the holder renew its lock, and waits until the member is healthy again.
restart() {
  kill "${pids[$1]}"
  wait "${pids[$1]}" 2>/dev/null || true
  renew

  usr/bin/etcd --logger zap --name "m$1" --listen-client-urls "${urls[$1]}" --advertise-client-urls "${urls[$1]}" \
    --listen-peer-urls "${urls[$1 + 3]}" >"log$1" 2>&1 &
  until ctl "$1" endpoint health >/dev/null 2>&1; do kill -0 $!; sleep 0.1; done
}

# Each restart hits the member that the holder is using. That is the worst of the possible orders.
renew
for step in 1 2 3; do
  restart "$in_use"
  echo "restart $step: the renewal $result" >>seen
done

for member in 1 2 3; do ctl "$member" endpoint health >/dev/null 2>&1; done
for _ in {1..25}; do renew; sleep 1; done
echo "all members have been healthy for 25 s: the renewal $result" >>seen
echo "the lock is $([[ $(ctl 1 get /locks/invoices --keys-only) ]] && echo held || echo gone)" >>seen
seen=$(<seen)
want='restart 1: the renewal succeeds
restart 2: the renewal succeeds
restart 3: the renewal raises NoServerAvailableError
all members have been healthy for 25 s: the renewal raises NoServerAvailableError
the lock is gone'

printf 'expected: every renewal succeeds, and the lock is held\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
