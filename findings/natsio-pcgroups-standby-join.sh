#!/usr/bin/env bash
# natsio-pcgroups 0.1.1 (Python, partitioned consumer groups for NATS JetStream) gives a running message to a second
# worker when a member joins, if the first worker has a standby.
#
# Needs:    Go 1.26, python3.13 with venv.
# Expected: the documentation promises that standbys cause no double processing, and that membership changes duplicate
#           nothing. The active instance finishes its message, well within ack_wait, before the partition moves.
# Seen:     it does so only if it has no standby. A standby waits half a second for the active instance to replace the
#           member's consumer, and then deletes that consumer itself. The server forgets the pending delivery, and the
#           new member handles the message while the first handler is still running.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3.13 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check natsio-pcgroups==0.1.1 natsio==1.0.1
GOBIN=$dir GOFLAGS='-modcacherw -trimpath' go install github.com/nats-io/nats-server/v2@v2.15.3 2>log ||
  { cat log >&2; exit 1; }
./nats-server --jetstream --store_dir data --addr 127.0.0.1 --port -1 >log 2>&1 &
until grep -qs 'Server is ready' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, sys
import natsio
from natsio.jetstream import AckPolicy, ConsumerConfig, StreamConfig
from natsio.pcgroups import add_members, create_elastic, elastic_consume

async def scenario(stream, standbys):
    admin = await natsio.connect(sys.argv[1])
    js = admin.jetstream()
    await js.create_stream(StreamConfig(name=stream, subjects=[f"{stream}.*"]))
    await create_elastic(js, stream, "billing", 2)
    await add_members(js, stream, "billing", ["bob"])

    events, clients, sessions = [], [admin], []
    started = asyncio.Event()

    async def start(member):
        async def handle(message):
            events.append(f"{member} starts")
            started.set()
            await asyncio.sleep(3)  # The default ack_wait is 5 seconds.
            await message.ack()
            events.append(f"{member} acks")

        clients.append(await natsio.connect(sys.argv[1]))
        config = ConsumerConfig(ack_policy=AckPolicy.EXPLICIT, max_ack_pending=1)
        sessions.append(await elastic_consume(clients[-1].jetstream(), stream, "billing", member, handle, config))

    # Bob owns both partitions, and starts on an order.
    for _ in range(1 + standbys):
        await start("bob")
    await js.publish(f"{stream}.customer1", b"order")
    await started.wait()

    # Alice is added, and her process starts a moment later. She is assigned the order's partition.
    await add_members(js, stream, "billing", ["alice"])
    await asyncio.sleep(1)
    await start("alice")
    await asyncio.sleep(12)
    print(f"standbys: {standbys}; {', '.join(events)}")

    for session in sessions:
        await session.stop()
    for client in clients:
        await client.close()

async def main():
    await scenario("orders", standbys=0)
    await scenario("sales", standbys=1)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py "nats://$(grep -oP 'client connections on \K[0-9.:]+' log)")
want='standbys: 0; bob starts, bob acks
standbys: 1; bob starts, alice starts, bob acks, alice acks'

printf 'expected: only bob handles the order in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
