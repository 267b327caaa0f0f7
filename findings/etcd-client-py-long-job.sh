#!/usr/bin/env bash
# etcd-client-py 0.5.1 (Python) loses a lock that has no TTL after one minute, and does not tell its holder.
#
# Needs:    Debian 12, Python 3.11.
# Expected: the option ttl forces a release after the given time. Without it, a lock is held until its block ends.
# Seen:     a second worker enters after 60 seconds, and the first one later leaves without an error. The package
#           requests the lock without a lease, so etcd grants one of 60 seconds, and neither side renews it.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

start_etcd
python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check --only-binary :all: etcd-client-py==0.5.1
cat >main.py <<'PY'
import asyncio
import os
import time
from etcd_client import Client, EtcdLockOption

async def work(name, delay, duration):
    await asyncio.sleep(delay)
    client = Client([f"http://{os.environ['ENDPOINT']}"])
    async with client.with_lock(EtcdLockOption(lock_name=b"backup")):
        print(f"{name} enters after about {round(time.monotonic() - start, -1):.0f} s")
        await asyncio.sleep(duration)
    print(f"{name} leaves without an error")

async def main():
    await asyncio.gather(work("worker-1", delay=0, duration=75), work("worker-2", delay=3, duration=1))

start = time.monotonic()
asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='worker-1 enters after about 0 s
worker-2 enters after about 60 s
worker-2 leaves without an error
worker-1 leaves without an error'

printf 'expected: worker-2 enters after worker-1 has left\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
