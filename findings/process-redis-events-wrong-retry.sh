#!/usr/bin/env bash
# process-redis-events 5.0.6 (Python) retries a slow event that is still running, instead of the one that failed.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: an export is slow, and its heartbeat keeps its lease. An e-mail behind it fails once. The e-mail is retried
#           when its own lease expires, and the export runs once.
# Seen:     the worker claims the e-mail, but uses only the number of claimed events. It then reads that many from the
#           start of its own pending list, where the export is. So each attempt to retry the e-mail starts another copy
#           of the export. The e-mail is retried only after the export has been acknowledged.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile process-redis-events==5.0.6 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) \
  usr/bin/redis-server --port 0 --unixsocket redis.sock --save '' >log 2>&1 &
until grep -qi 'ready to accept' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio
from process_redis_events.stream import ProcessOptions, StartFrom, Stream
from redis.asyncio import Redis

async def main():
    stream = Stream("jobs", lambda: Redis(unix_socket_path="redis.sock"))
    await stream.add({"job": "export"})
    await stream.add({"job": "e-mail"})

    stop, exported = asyncio.Event(), asyncio.Event()
    exports = mails = 0

    async def handle(item):
        nonlocal exports, mails
        if item.data["job"] == "export":
            exports += 1
            print(f"the export starts, copy {exports}")
            if exports == 3:  # The export takes this long.
                print("the export finishes")
                exported.set()
            await exported.wait()
            return

        mails += 1
        if mails == 1:
            print("the e-mail fails")
            raise ConnectionError("the mail server does not answer")
        print("the e-mail is sent")
        exported.set()
        stop.set()

    options = ProcessOptions(signal=stop, consumer_group="workers", start_from=StartFrom.OLDEST, lease_ms=3000)
    await stream.process(options, handle)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='the export starts, copy 1
the e-mail fails
the export starts, copy 2
the export starts, copy 3
the export finishes
the e-mail is sent'

printf 'expected: the e-mail fails and is sent, and the export starts once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
