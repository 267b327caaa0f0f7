#!/usr/bin/env bash
# redis-stream-queue 0.1.3 (Python, consumer groups on Redis Streams) dead-letters a message while another worker is
# handling it successfully.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a message is dead-lettered after its last attempt has failed or timed out.
# Seen:     each worker sweeps the whole group's pending messages by delivery count, and ignores their idle time. The
#           count reaches the limit when the last attempt starts, so an idle worker dead-letters the message during that
#           attempt. An operator who replays dead letters would repeat finished work.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  redis-stream-queue==0.1.3 redis==7.1.0
REDIS_PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export REDIS_PORT
start_redis "$REDIS_PORT"

cat >main.py <<'PY'
import asyncio, os
from redis_stream_queue import ConsumerConfig, StreamClient, StreamConsumer

async def scenario(workers):
    client = StreamClient.from_url("redis://127.0.0.1:" + os.environ["REDIS_PORT"])
    stream = f"payments-{workers}"
    outcomes = iter(["failed", "failed", "paid"])
    events = []
    paid = asyncio.Event()

    # Each attempt takes far less time than the 3 s after which another worker may claim the message.
    async def pay(messages):
        await asyncio.sleep(0.7)
        events.append(next(outcomes))
        if events[-1] == "failed":
            return []
        paid.set()
        return [message.id for message in messages]

    async def dead_letter(message, reason):
        events.append("dead-lettered")

    async def work(name):
        config = ConsumerConfig("billing", worker_name=name, max_deliveries=3, min_idle_claim_ms=3000, block_ms=50)
        consumer = StreamConsumer(client, stream, config, pay, dead_letter)
        while not paid.is_set():
            await consumer.run_once()

    await client.push(stream, b'{"invoice": 1}')
    await asyncio.wait_for(asyncio.gather(*(work(f"worker-{n}") for n in range(workers))), 60)
    print(f"group of {workers}:", ", ".join(events))
    await client.close()

async def main():
    await scenario(1)
    await scenario(2)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='group of 1: failed, failed, paid
group of 2: failed, failed, dead-lettered, paid'

printf 'expected: the third attempt succeeds, and nothing is dead-lettered\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
