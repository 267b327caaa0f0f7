#!/usr/bin/env bash
# etcd3aio 0.3.0 (Python) announces a standby as the leader, and does not announce a real handover.
#
# Needs:    Debian 12, Python 3.11.
# Expected: Election.observe() reports each new leader, as its documentation promises and as etcd's Go client does.
# Seen:     it reports each candidate that joins, and nothing when the leader resigns. It forwards the writes under the
#           election's prefix, and a handover is only a deletion. A client that follows it sends its work to a standby.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

start_etcd
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check etcd3aio==0.3.0 grpcio==1.86.1 protobuf==7.37.1
cat >main.py <<'PY'
import asyncio
import os
from etcd3aio import Etcd3Client

async def main():
    async with Etcd3Client([os.environ["ENDPOINT"]]) as client, asyncio.TaskGroup() as group:
        election = client.election("scheduler")
        announced = []

        async def observe():
            async for response in election.observe():
                announced.extend(event.kv.value.decode() for event in response.events)

        async def campaign(name):
            async with client.election("scheduler", value=name.encode(), ttl=300):
                await asyncio.Event().wait()

        async def report(event):
            await asyncio.sleep(2)
            leader = (await election.leader()).kvs[0].value.decode()
            print(f"{event}: the leader is {leader}, last announced {announced[-1]}")

        tasks = {"observer": group.create_task(observe())}
        await asyncio.sleep(2)
        for name in "worker-1", "worker-2", "worker-3":
            tasks[name] = group.create_task(campaign(name))
            await report(f"{name} joins")

        tasks["worker-1"].cancel()
        await report("worker-1 resigns")

        for task in tasks.values():
            task.cancel()

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='worker-1 joins: the leader is worker-1, last announced worker-1
worker-2 joins: the leader is worker-1, last announced worker-2
worker-3 joins: the leader is worker-1, last announced worker-3
worker-1 resigns: the leader is worker-2, last announced worker-3'

printf 'expected: the last announced worker is always the leader\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
