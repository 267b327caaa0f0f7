#!/usr/bin/env bash
# soniq 0.1.0 (Python, job queue on PostgreSQL) replays only some dead letters with `dead-letter replay --all`, reports
# that it has replayed all, and replays the same ones when the command is repeated.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: --all replays every dead letter, or reports that some remain and continues with those the next time.
# Seen:     --limit, which the help describes as the number of jobs to show, also caps the replay at the newest 50. The
#           total in the report is capped too. Replayed jobs stay in the table by design, and are selected again even if
#           their replay has succeeded. So a second run repeats 50 finished jobs, and still misses the oldest 10.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile soniq==0.1.0 asyncpg==0.32.0 pydantic==2.14.4 \
  pydantic-settings==2.16.4 croniter==8.0.1
start_postgres
export SONIQ_DATABASE_URL="postgresql://postgres@/postgres?host=$dir/data" PYTHONPATH=$dir

cat >invoices.py <<'PY'
import asyncio, os
from soniq import Soniq

app = Soniq()

@app.job(name="send", retries=0)
async def send(invoice: int):
    if os.path.exists("outage"):
        raise ConnectionError("the mail server is down")
    with open("sent", "a") as sent:
        print(invoice, file=sent)

async def main():
    for invoice in range(60):
        await app.enqueue(send, invoice=invoice)
    await app.close()

if __name__ == "__main__":
    asyncio.run(main())
PY
soniq() { venv/bin/soniq "$@" 2>log.soniq || { cat log.soniq >&2; exit 1; }; }

# All 60 invoices fail during an outage.
soniq setup >/dev/null
venv/bin/python invoices.py
touch outage
soniq worker invoices:app --run-once >/dev/null
rm outage

# The operator replays them, notices that some are missing, and tries again.
seen=$(
  echo "dead letters: $(soniq dead-letter list --limit 100 | grep -c ' send ')"
  for _ in 1 2; do
    soniq dead-letter replay --all --yes --app invoices:app | grep '^Replayed'
    soniq worker invoices:app --run-once >/dev/null
    echo "invoices sent: $(sort -u sent | wc -l), sent twice: $(sort sent | uniq -d | wc -l)"
  done
)
want='dead letters: 60
Replayed 50 of 50 dead-letter job(s).
invoices sent: 50, sent twice: 0
Replayed 50 of 50 dead-letter job(s).
invoices sent: 50, sent twice: 50'

printf 'expected: all 60 invoices are sent\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
