#!/usr/bin/env bash
# nats-server 2.15.3 (Go) moves a retry that was requested with an explicit delay when the consumer's AckWait changes.
#
# Needs:    Go 1.26, Python 3.11 with venv.
# Expected: AckWait limits how long a worker may take. A message that a worker has returned with a delay comes back
#           after that delay, even if a deployment changes AckWait in the meantime.
# Seen:     the server stores the delay relative to the old AckWait, and applies the new one. Lowering AckWait ends a
#           backoff of five minutes immediately. After AckWait is raised, a retry that is due in 2 s does not arrive.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

export GOMODCACHE=$dir/mod GOFLAGS='-modcacherw -trimpath'
GOBIN=$dir go install github.com/nats-io/nats-server/v2@v2.15.3 2>log || { cat log >&2; exit 1; }
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile nats-py==2.17.0
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
./nats-server --addr 127.0.0.1 --port "$port" --jetstream --store_dir data >log 2>&1 &
until grep -qs 'Server is ready' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, sys
import nats

NAMES = {30: "30 s", 600: "10 min"}

async def retry_during_deployment(js, before, after, delay):
    stream = f"jobs-{before}-{after}-{delay}"
    await js.add_stream(name=stream, subjects=[stream])
    await js.add_consumer(stream, durable_name="workers", ack_wait=before)
    await js.publish(stream, b"invoice")
    worker = await js.pull_subscribe_bind("workers", stream)

    # The worker asks for a later retry. The server has a second to process that before the deployment.
    [message] = await worker.fetch(1, timeout=10)
    await message.nak(delay=delay)
    await asyncio.sleep(1)
    await js.add_consumer(stream, durable_name="workers", ack_wait=after)

    try:
        retried = bool(await worker.fetch(1, timeout=7))
    except asyncio.TimeoutError:
        retried = False
    return f"AckWait {NAMES[before]} -> {NAMES[after]}, delay of {delay} s: retried within 8 s: {retried}"

async def main():
    client = await nats.connect(f"127.0.0.1:{sys.argv[1]}")
    cases = [(600, 600, 2), (600, 600, 300), (30, 600, 2), (600, 30, 300)]
    print(*await asyncio.gather(*(retry_during_deployment(client.jetstream(), *case) for case in cases)), sep="\n")
    await client.close()

asyncio.run(main())
PY
seen=$(venv/bin/python main.py "$port")
want='AckWait 10 min -> 10 min, delay of 2 s: retried within 8 s: True
AckWait 10 min -> 10 min, delay of 300 s: retried within 8 s: False
AckWait 30 s -> 10 min, delay of 2 s: retried within 8 s: False
AckWait 10 min -> 30 s, delay of 300 s: retried within 8 s: True'

printf 'expected: each retry arrives at the time that its worker has asked for\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
