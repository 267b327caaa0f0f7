#!/usr/bin/env bash
# openworkflow 0.10.1 (npm, durable workflows on PostgreSQL) repeats a step that has succeeded, if a parallel one fails
# or sleeps.
#
# Needs:    Debian 12, Node 20.
# Expected: a step that has succeeded never runs again. The documentation promises it for parallel steps too, and shows
#           them with Promise.all.
# Seen:     the customer pays twice, without an error or warning. When one step fails or sleeps, the worker sets the
#           workflow aside at once, and drops the results of the steps that still run. So a payment is repeated if an
#           e-mail fails meanwhile, or if the workflow also waits with step.sleep.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . openworkflow@0.10.1 postgres@3.4.11 >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { OpenWorkflow } from 'openworkflow'
import { BackendPostgres } from 'openworkflow/postgres'

const backend = await BackendPostgres.connect('postgres:///postgres')
const client = new OpenWorkflow({ backend })

async function countPayments (name, other) {
  let payments = 0
  const order = client.defineWorkflow({ name }, async ({ step }) => {
    const pay = async () => {
      await sleep(500)
      payments++
    }
    await Promise.all([step.run({ name: 'pay' }, pay), other(step)])
  })
  const worker = client.newWorker()
  await worker.start()
  await (await order.run()).result()
  await worker.stop()
  console.log(`${name}: ${payments}`)
}

let fails = true
const mail = () => {
  if (!fails) return
  fails = false
  throw new Error('the mail server is away')
}
await countPayments('payments beside an e-mail that is sent', (step) => step.run({ name: 'mail' }, () => {}))
await countPayments('payments beside an e-mail that fails once', (step) => step.run({ name: 'mail' }, mail))
await countPayments('payments beside a sleep of 5 seconds', (step) => step.sleep('time to cancel', '5s'))
process.exit()
JS

start_postgres
seen=$(PGHOST=$dir/data PGUSER=postgres node main.mjs)
want='payments beside an e-mail that is sent: 1
payments beside an e-mail that fails once: 2
payments beside a sleep of 5 seconds: 2'

printf 'expected: 1 payment in each case\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
