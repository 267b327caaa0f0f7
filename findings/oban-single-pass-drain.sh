#!/usr/bin/env bash
# oban 0.7.0 (Python, job queue on PostgreSQL) runs only one job when a test drains a queue without recursion.
#
# Needs:    Debian 12, python3.12 with venv, g++ (to build the dependency erlpack).
# Expected: drain_queue(with_recursion=False) runs all waiting jobs, as documented, but not the jobs that they enqueue.
# Seen:     it returns after the first job. A test that no job fails therefore passes, although the second one would fail.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3.12 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile oban==0.7.0 'psycopg[binary]==3.3.11' \
  psycopg-pool==3.3.4 erlpack==1.0.1 orjson==3.13.0
start_postgres

cat >main.py <<'PY'
import asyncio, os
from oban import Oban, job, schema, testing

@job(max_attempts=1)
def send_invoice(order):
    if order == 2:
        raise RuntimeError("the order has no address")

async def main():
    pool = await Oban.create_pool(f"postgresql://postgres@/postgres?host={os.path.abspath('data')}")
    await schema.install(pool)
    oban = Oban(pool=pool)

    # No job enqueues another or is retried, so recursion should make no difference.
    for recursion in (True, False):
        await testing.reset_oban(oban)
        for order in (1, 2, 3):
            await oban.enqueue(send_invoice.new(order))

        counts = await testing.drain_queue(oban=oban, with_recursion=recursion, with_safety=True)
        waiting = len(await testing.all_enqueued(oban=oban))
        print(f"with_recursion={recursion}: {counts['completed']} completed, {counts['discarded']} failed, {waiting} waiting")

    await pool.close()

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want='with_recursion=True: 2 completed, 1 failed, 0 waiting
with_recursion=False: 1 completed, 0 failed, 2 waiting'

printf 'expected: both calls run all three jobs\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
