#!/usr/bin/env bash
# nats-py 2.17.0 (Python, JetStream client) loses an ordered consumer's start position when the server restarts.
#
# Needs:    Go 1.26, Python 3 with venv.
# Expected: a consumer that was started at its checkpoint continues from there after a restart of the server.
# Seen:     only if it has received a message in between. The client recreates the consumer after the last sequence
#           number that it has seen, which is initially 0, so one that was already caught up replays the whole stream.
#           A consumer that was started at a time is not recreated: the client adds a sequence number but keeps the
#           time, the server rejects that, and only the connection's error callback is told.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile nats-py==2.17.0
GOBIN=$dir GOFLAGS='-modcacherw -trimpath' go install github.com/nats-io/nats-server/v2@v2.15.3 2>log ||
  { cat log >&2; exit 1; }

cat >main.py <<'PY'
import asyncio, datetime, socket, subprocess
import nats
from nats.js.api import ConsumerConfig, DeliverPolicy
from nats.js.errors import APIError

with socket.create_server(("127.0.0.1", 0)) as free:
    port = free.getsockname()[1]
rejections = set()

def start_server():
    global server
    server = subprocess.Popen(f"./nats-server -js -sd data -l log -a 127.0.0.1 -p {port}".split())

def stop_server():
    server.terminate()
    server.wait()

async def on_error(error):
    if isinstance(error, APIError):
        rejections.add(error.description)

async def subscribe(js, **start):
    received = []
    async def handle(message):
        received.append(int(message.data))
    await js.subscribe("orders", cb=handle, ordered_consumer=True, idle_heartbeat=1, config=ConsumerConfig(**start))
    return received

async def main():
    connection = await nats.connect(f"nats://127.0.0.1:{port}", error_cb=on_error)
    js = connection.jetstream()
    await js.add_stream(name="orders")
    for order in b"1", b"2", b"3":
        await js.publish("orders", order)
    before_4 = datetime.datetime.now(datetime.timezone.utc)
    await js.publish("orders", b"4")

    consumers = {
        "from sequence 4": await subscribe(js, deliver_policy=DeliverPolicy.BY_START_SEQUENCE, opt_start_seq=4),
        "from sequence 5": await subscribe(js, deliver_policy=DeliverPolicy.BY_START_SEQUENCE, opt_start_seq=5),
        "from the time of 4": await subscribe(js, deliver_policy=DeliverPolicy.BY_START_TIME, opt_start_time=before_4),
    }
    await asyncio.sleep(2)
    before = {name: list(received) for name, received in consumers.items()}

    # The server restarts, and one more order arrives.
    stop_server()
    start_server()
    await asyncio.sleep(10)
    await js.publish("orders", b"5")
    await asyncio.sleep(15)

    for name, received in consumers.items():
        print(f"{name}: {before[name]} before the restart, {received[len(before[name]):]} after it")
    print("rejected:", *sorted(rejections))
    await connection.close()

start_server()
try:
    asyncio.run(main())
finally:
    stop_server()
PY
seen=$(venv/bin/python main.py)
want='from sequence 4: [4] before the restart, [5] after it
from sequence 5: [] before the restart, [1, 2, 3, 4, 5] after it
from the time of 4: [4] before the restart, [] after it
rejected: consumer delivery policy is deliver by start sequence, but optional start time is also set'

printf 'expected: each consumer receives only order 5 after the restart\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
