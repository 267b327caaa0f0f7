#!/usr/bin/env bash
# sidequest 1.16.4 (npm, a job queue in your own database) runs a daily job on the first day only, if you schedule it as
# the deployment guide says.
#
# Needs:    Node 20.
# Expected: with .unique({ period: 'day' }).schedule('0 9 * * *') in every instance, one job runs each day.
# Seen:     the key that tells duplicates apart is made once, when schedule is called. So the job of every later day
#           counts as a duplicate of the first one and is refused, until the process restarts or the first job is
#           deleted, after 30 days.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

# PGlite is PostgreSQL in a Node process.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  sidequest@1.16.4 @sidequest/postgres-backend@1.16.4 \
  @electric-sql/pglite@0.5.14 @electric-sql/pglite-socket@0.2.17 >/dev/null
cat >jobs.mjs <<'JS'
import { Job } from 'sidequest'

export class Report extends Job {
  run () {}
}
export class UniqueReport extends Report {}
JS
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import { PGLiteSocketServer } from '@electric-sql/pglite-socket'
import { Sidequest } from 'sidequest'
import { Report, UniqueReport } from './jobs.mjs'

const folder = process.cwd()
await new PGLiteSocketServer({ db: await PGlite.create(), path: `${folder}/.s.PGSQL.5432` }).start()
const connection = { host: folder, user: 'postgres', database: 'postgres' }
await Sidequest.start({
  backend: { driver: '@sidequest/postgres-backend', config: { connection, pool: { min: 1, max: 1 } } },
  fork: false,
  runner: 'inline',
  dashboard: { enabled: false },
  logger: { level: 'error' }
})

// A second stands for a day.
const schedule = (job) => job.scheduleOptions({ maxExecutions: 5 }).schedule('* * * * * *')
await schedule(Sidequest.build(Report))
await schedule(Sidequest.build(UniqueReport).unique({ period: 'second' }))
await sleep(8000)
const countRun = async (jobClass) => (await Sidequest.job.list({ jobClass, state: 'completed' })).length
console.log(`scheduled 5 times: ran ${await countRun('Report')} times`)
console.log(`scheduled 5 times, unique per period: ran ${await countRun('UniqueReport')} times`)
process.exit()
JS
seen=$(node main.mjs 2>log) || { cat log >&2; exit 1; }
want='scheduled 5 times: ran 5 times
scheduled 5 times, unique per period: ran 1 times'

printf 'expected: both run 5 times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
