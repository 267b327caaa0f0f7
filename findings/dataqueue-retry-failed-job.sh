#!/usr/bin/env bash
# @nicnocquee/dataqueue 1.24.0 (npm, job queue on PostgreSQL) never runs a job that is retried by hand after its last
# attempt has failed.
#
# Needs:    Debian 12, Node 20.
# Expected: retryJob() lets a worker run the job again, as its documentation says, or reports that it cannot.
# Seen:     it succeeds and sets the job to pending, but keeps the count of attempts. Workers skip a job that has used all
#           of its attempts. So the job stays pending, and is no longer listed among the failed ones. The same call works
#           for a job that has attempts left.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @nicnocquee/dataqueue@1.24.0 pg@8.16.3 >/dev/null
start_postgres

cat >main.mjs <<'JS'
import { readdirSync, readFileSync } from 'node:fs'
import { initJobQueue } from '@nicnocquee/dataqueue'

const queue = initJobQueue({ databaseConfig: { host: `${process.cwd()}/data`, user: 'postgres', database: 'postgres' } })
const migrations = 'node_modules/@nicnocquee/dataqueue/migrations'
for (const name of readdirSync(migrations).sort()) {
  await queue.getPool().query(readFileSync(`${migrations}/${name}`, 'utf8').split(/-- Down/i)[0])
}

let mailIsDown = true
const worker = queue.createProcessor({
  invoice: async () => { if (mailIsDown) throw new Error('the mail server is down') }
})
const jobs = {
  'with attempts left': await queue.addJob({ jobType: 'invoice', payload: {}, maxAttempts: 2 }),
  'with none left': await queue.addJob({ jobType: 'invoice', payload: {}, maxAttempts: 1 })
}
const countFailed = async () => (await queue.getJobsByStatus('failed')).length

await worker.start() // It handles the jobs that are due, and returns.
console.log(`failed jobs during the outage: ${await countFailed()}`)

// The mail server is back, and the operator retries both jobs.
mailIsDown = false
for (const id of Object.values(jobs)) await queue.retryJob(id)
for (let poll = 0; poll < 5; poll++) await worker.start()

for (const [name, id] of Object.entries(jobs)) console.log(`the job ${name} is ${(await queue.getJob(id)).status}`)
console.log(`failed jobs: ${await countFailed()}`)
process.exit()
JS
seen=$(node main.mjs 2>log.node) || { cat log.node >&2; exit 1; }
want='failed jobs during the outage: 2
the job with attempts left is completed
the job with none left is pending
failed jobs: 0'

printf 'expected: both jobs are completed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
