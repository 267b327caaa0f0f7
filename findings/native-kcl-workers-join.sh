#!/usr/bin/env bash
# electreonwireless-native-aws-kcl-py 0.1.4 (Python, Kinesis consumers) gives no shard to workers that join later.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: the package promises rebalancing. If three workers join one that has 12 shards, each ends up with about 3.
# Seen:     the first worker keeps all 12. A worker derives the fair share from the number of current owners, and does
#           not count itself while it owns nothing. So 12 shards for one owner look fair, and it steals none. The new
#           workers are healthy: they take the shards when the first one stops.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet electreonwireless-native-aws-kcl-py==0.1.4 aioboto3==13.4.0 asyncpg==0.29.0
start_postgres

cat >main.py <<'PY'
import asyncio, sys
from native_aws_kcl_py import Lease, LeaseCoordinator, LeaseManagementConfig
from native_aws_kcl_py.persistence.factory import CreatePersistenceOptions, create_persistence_async

LEASE_MILLIS = 1500  # A worker looks for shards to take once in two such periods.

async def worker(name):
    store = await create_persistence_async(CreatePersistenceOptions(
        type="postgresql", application_name="billing", worker_identifier=name, lease_duration_millis=LEASE_MILLIS,
        postgresql={"host": sys.argv[1], "username": "postgres", "database": "postgres"}))
    config = LeaseManagementConfig(table_name="billing", worker_identifier=name, lease_duration_millis=LEASE_MILLIS)
    coordinator = LeaseCoordinator(config, lease_refresher=store)
    await coordinator.initialize()
    return coordinator

async def rounds(count):
    await asyncio.sleep(count * 2 * LEASE_MILLIS / 1000)

async def main():
    first, *others = workers = [await worker(name) for name in "abcd"]
    for shard in range(12):
        await first.create_lease(Lease(lease_key=f"shardId-{shard:012}"))
    for w in workers:
        await w.start()
    await rounds(15)
    print("shards per worker after 15 rounds:", [len(w.get_owned_leases()) for w in workers])

    await first.stop()
    await rounds(3)
    print("shards of the others after the first has stopped:", len({s for w in others for s in w.get_owned_leases()}))

asyncio.run(main())
PY
seen=$(venv/bin/python main.py "$dir/data")
want='shards per worker after 15 rounds: [12, 0, 0, 0]
shards of the others after the first has stopped: 12'

printf 'expected: about 3 shards per worker\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
