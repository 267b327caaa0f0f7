#!/usr/bin/env bash
# async-kinesis 3.0.1 (Python) stores a checkpoint in Redis although it rejects it, and then rejects the owner's.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a worker that has lost its shard during a pause gets an error for its late checkpoint. The new owner and its
#           checkpoint are not affected.
# Seen:     the checkpointer first replaces the shard's record, and then checks whose it was. So the rejected checkpoint
#           moves the position back and names the former owner again. The new owner's next checkpoint fails as if it had
#           lost the shard. If the former owner shuts down after its error, it also releases the new owner's shard, at
#           its own old position. A third worker then gets the shard, and starts there.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet async-kinesis==3.0.1 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

REDIS_PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export REDIS_HOST=127.0.0.1 REDIS_PORT
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) \
  usr/bin/redis-server --bind 127.0.0.1 --port "$REDIS_PORT" --save '' >log 2>&1 &
until grep -q 'Ready to accept' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, json, os, signal
from kinesis.checkpointers import CheckpointOwnershipConflict, RedisCheckPointer

SHARD = "shardId-000000000000"

def worker(name):
    return RedisCheckPointer("billing", id=name, session_timeout=10, heartbeat_frequency=8)

async def checkpoint(w, sequence):
    try:
        await w.checkpoint(SHARD, sequence)
        outcome = "accepted"
    except CheckpointOwnershipConflict:
        outcome = "rejected"
    record = json.loads(await w.client.get(w.get_key(SHARD)))
    print(f"{w.get_id()} writes {sequence}: {outcome}; Redis has {record['sequence']} of {record['ref']}", flush=True)

async def first():
    a = worker("a")
    await a.allocate(SHARD)
    await checkpoint(a, "100")
    os.kill(os.getpid(), signal.SIGSTOP)  # The process is paused between a record and its checkpoint.
    await checkpoint(a, "101")
    os.kill(os.getpid(), signal.SIGSTOP)
    await a.close()

async def main(pid):
    os.waitpid(pid, os.WUNTRACED)
    b = worker("b")
    while not (await b.allocate(SHARD))[0]:
        pass  # Each attempt waits for a second.
    await checkpoint(b, "500")

    os.kill(pid, signal.SIGCONT)
    os.waitpid(pid, os.WUNTRACED)
    await checkpoint(b, "501")

    os.kill(pid, signal.SIGCONT)
    os.waitpid(pid, 0)
    granted, sequence = await worker("c").allocate(SHARD)
    print(f"a shuts down; b has the shard: {b.is_allocated(SHARD)}; c gets it: {granted}, at {sequence}")

pid = os.fork()
asyncio.run(main(pid) if pid else first())
PY
seen=$(venv/bin/python main.py)
want='a writes 100: accepted; Redis has 100 of billing/a
b writes 500: accepted; Redis has 500 of billing/b
a writes 101: rejected; Redis has 101 of billing/a
b writes 501: rejected; Redis has 501 of billing/b
a shuts down; b has the shard: True; c gets it: True, at 100'

printf 'expected: 101 is not stored, 501 is accepted, and c does not get the shard\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
