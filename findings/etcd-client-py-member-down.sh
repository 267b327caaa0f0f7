#!/usr/bin/env bash
# etcd-client-py 0.5.1 (Python) fails most attempts to use a lock while one of three etcd members is down.
#
# Needs:    Debian 12, Python 3.11.
# Expected: the client has all three endpoints, and skips the one that refuses connections, even if it is last.
# Seen:     it keeps sending requests to that endpoint, and does not retry them. A lock takes several requests, so most
#           `with_lock` blocks raise a connection error. None does if the endpoint is removed from the list.
set -euo pipefail
source "$(dirname "$0")/lib/etcd-cluster.bash"
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

start_cluster '' '' ''
make_leader 1

# The operator stops a follower.
follower=$(jobs -p | tail -1)
kill "$follower"
wait "$follower" 2>/dev/null || true

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check etcd-client-py==0.5.1
cat >main.py <<'PY'
import asyncio
import sys
from etcd_client import Client, EtcdLockOption, GRPCStatusError

async def run_jobs(endpoints):
    client = Client(endpoints)
    failed = 0
    for job in range(200):
        try:
            async with client.with_lock(EtcdLockOption(lock_name=f"job-{len(endpoints)}-{job}".encode(), ttl=10)):
                pass
        except GRPCStatusError as error:
            assert "tcp connect error" in str(error), error
            failed += 1
    return "none" if failed == 0 else "most" if failed > 100 else "some"

async def main():
    print(f"with the two healthy endpoints: {await run_jobs(sys.argv[1:3])} of 200 jobs fail")
    print(f"with all three endpoints: {await run_jobs(sys.argv[1:4])} of 200 jobs fail")

asyncio.run(main())
PY
seen=$(timeout 120 venv/bin/python main.py "${urls[@]:1:3}")
want='with the two healthy endpoints: none of 200 jobs fail
with all three endpoints: most of 200 jobs fail'

printf 'expected: no job fails\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
