#!/usr/bin/env bash
# leasedkeyq 0.0.7 (Python) leases a key to two workers, and loses the newer value if both of them fail.
#
# Needs:    Python 3.11.
# Expected: a value that is put with if_in_flight="buffer" waits until the lease on its key is released, because leases
#           are exclusive. If its worker fails, it is retried.
# Seen:     a second worker gets the key immediately. The queue tracks one lease for each key, so the second release
#           raises KeyError after it has removed the value. Only the outdated value is retried.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile leasedkeyq==0.0.7

cat >main.py <<'PY'
import asyncio

from leasedkeyq import LeasedKeyQueue


async def main():
    async with LeasedKeyQueue() as queue:
        # An update arrives while a worker handles the previous one. Another worker asks for work.
        await queue.put("customer", "old address")
        first = await queue.get(timeout=1)
        await queue.put("customer", "new address", if_in_flight="buffer")
        second = await queue.get(timeout=1)
        print(f"leases on one key: {await queue.inflight_size()}")

        # Both workers fail, and release their values for a retry.
        for _, value, lease in [first, second]:
            try:
                await queue.release(lease)
                print(f"{value}: released")
            except KeyError:
                print(f"{value}: KeyError")

        # A healthy worker drains the queue.
        while await queue.qsize():
            _, value, lease = await queue.get(timeout=1)
            await queue.ack(lease)
            print(f"retried: {value}")
        print(f"waiting: {await queue.qsize()}, leased: {await queue.inflight_size()}")


asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='leases on one key: 2
old address: released
new address: KeyError
retried: old address
waiting: 0, leased: 0'

printf 'expected: one lease at a time, and the new address is retried\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
