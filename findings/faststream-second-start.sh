#!/usr/bin/env bash
# faststream 0.7.8 (Python, handlers for Redis streams) delivers a group's messages only until the service restarts.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a group with last_id="0" starts at the beginning of the stream, and resumes after a restart.
# Seen:     last_id has two meanings. If the subscriber creates the group, it is where the group starts, and new
#           messages are delivered. If the group exists, it selects the consumer's pending messages, and new ones are
#           never read. So the same program works on its first start only. There is no warning or error.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile faststream==0.7.8 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, logging, os, sys
from faststream.redis import RedisBroker, StreamSub

broker = RedisBroker(f"unix://{os.getcwd()}/redis.socket", logger=logging.getLogger("shipping"))
received = []

@broker.subscriber(stream=StreamSub("orders", group="shipping", consumer="worker", last_id="0"))
async def ship(order: int):
    received.append(order)

async def main(early, late):
    # One order waits for the subscriber, and one arrives while it runs.
    await broker.connect()
    await broker.publish(early, stream="orders")
    await broker.start()
    await broker.publish(late, stream="orders")

    await asyncio.sleep(5)
    await broker.stop()
    print(f"sent {[early, late]}, received {received}")

asyncio.run(main(*map(int, sys.argv[1:])))
PY
seen="first start: $(venv/bin/python main.py 1 2)"
seen+=$'\n'"second start: $(venv/bin/python main.py 3 4)"
want='first start: sent [1, 2], received [1, 2]
second start: sent [3, 4], received []'

printf 'expected: all four orders are received\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
