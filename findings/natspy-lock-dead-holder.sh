#!/usr/bin/env bash
# natspy-lock 0.2.0 (Python, locks in NATS) refuses a lock that has expired to every process that saw it being held.
#
# Needs:    Debian 12, Python 3.11.
# Expected: if a holder dies, a standby gets the lock after the TTL.
# Seen:     the standby is refused each time, although the bucket is empty, while a new process gets the lock. The
#           package remembers which locks are held, and asks the server again only after its watch has reported a
#           release. NATS 2.9 reports nothing when a key expires.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

apt-get download nats-server >log 2>&1 || { cat log >&2; exit 1; }
dpkg-deb -x nats-server_*.deb .
usr/sbin/nats-server --addr 127.0.0.1 --port -1 --jetstream --store_dir data >log 2>&1 &
until grep -q 'Server is ready' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
ENDPOINT=$(grep -oP 'client connections on \K[0-9.:]+' log)
export ENDPOINT

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check natspy-lock==0.2.0 nats-py==2.17.0
cat >main.py <<'PY'
import asyncio
import os
import sys
import nats
from natspy_lock import NatsLock

async def attempt(name):
    lock = await NatsLock.get_lock("invoices", wait=3).acquire()
    print(name, "gets the lock" if lock.locked() else "is refused", flush=True)

async def run_process(name):
    process = await asyncio.create_subprocess_exec(sys.executable, __file__, name)
    await process.wait()

async def main():
    connection = await nats.connect(os.environ["ENDPOINT"])
    await NatsLock.init(connection, "locks", max_ttl=2)

    # A child process acquires the lock, and dies without releasing it.
    if len(sys.argv) > 1:
        await attempt(sys.argv[1])
        os._exit(0)

    await run_process("a worker that then dies")
    await asyncio.sleep(8)
    bucket = await connection.jetstream().key_value("locks")
    print("entries in the bucket four TTLs later:", (await bucket.status()).values, flush=True)

    await attempt("the standby")
    await attempt("the standby, which tries again,")
    await run_process("a new process")
    await connection.close()

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='a worker that then dies gets the lock
entries in the bucket four TTLs later: 0
the standby is refused
the standby, which tries again, is refused
a new process gets the lock'

printf 'expected: the standby gets the lock\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
