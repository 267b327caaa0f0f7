#!/usr/bin/env bash
# etcd-client-py 0.5.1 (Python) cannot acquire a free lock once a holder has stored data below the lock's name.
#
# Needs:    Debian 12, Python 3.11.
# Expected: a job can lock "orders/42", write "orders/42/status" and release the lock, as often as it likes.
# Seen:     only the first run gets the lock, and later runs time out until the status is deleted. The package passes
#           the name to etcd's lock service, which treats every older key below "orders/42/" as a holder or waiter, even
#           a key that has no lease.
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
from etcd_client import Client, EtcdLockOption

client = Client([f"http://{os.environ['ENDPOINT']}"])

async def set_status(status):
    try:
        async with client.with_lock(EtcdLockOption(lock_name=b"orders/42", timeout=3, ttl=30)) as etcd:
            await etcd.put(b"orders/42/status", status.encode())
        print(f"{status}: stored")
    except Exception as error:
        print(f"{status}: {type(error).__name__}")

async def main():
    await set_status("paid")
    await set_status("packed")

    await asyncio.sleep(1)
    async with client.connect() as etcd:
        keys = await etcd.keys_prefix(b"orders/")
        print("the operator deletes all keys:", *(bytes(key).decode() for key in keys))
        await etcd.delete_prefix(b"orders/")
    await set_status("packed")

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='paid: stored
packed: LockError
the operator deletes all keys: orders/42/status
packed: stored'

printf 'expected: each status is stored\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
