#!/usr/bin/env bash
# plainjob 0.0.14 (npm, queue in SQLite) applies a changed cron expression only after the old one's next run.
#
# Needs:    Debian 12, Node 20.
# Expected: after a deployment has made a schedule more frequent, the job runs at the new times.
# Seen:     schedule() stores the new expression, but keeps the time that the old one has computed. A yearly job that
#           is changed to every second is listed with its new expression, and still waits for New Year.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

# Bun has SQLite built in, so nothing has to be compiled.
arch=$(uname -m | sed s/x86_64/x64/)
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . --legacy-peer-deps \
  plainjob@0.0.14 "@oven/bun-linux-$arch@1.5.0" >/dev/null

cat >main.mjs <<'JS'
import { Database } from 'bun:sqlite'
import { bun, defineQueue, defineWorker } from 'plainjob'

const logger = { debug () {}, info () {}, warn: console.error, error: console.error }

// release runs one version of the service for five seconds, and reports which jobs have run.
async function release (schedules) {
  const queue = defineQueue({ connection: bun(new Database('jobs.db', { strict: true })), logger })
  const ran = new Set()
  const workers = Object.entries(schedules).map(([type, cron]) => {
    queue.schedule(type, { cron })
    return defineWorker(type, async () => { ran.add(type) }, { queue, logger, pollIntervall: 100 })
  })

  for (const worker of workers) worker.start()
  await Bun.sleep(5000)
  for (const worker of workers) await worker.stop()

  const stored = queue.getScheduledJobs()
  queue.close()
  return stored.map(job => `${job.type}: stored as "${job.cronExpression}", runs: ${ran.has(job.type)}`).sort()
}

await release({ digest: '0 0 1 1 *' })
const report = await release({ digest: '* * * * * *', 'new-job': '* * * * * *' })
console.log(report.join('\n'))
process.exit()
JS
seen=$("node_modules/@oven/bun-linux-$arch/bin/bun" main.mjs)
want='digest: stored as "* * * * * *", runs: false
new-job: stored as "* * * * * *", runs: true'

printf 'expected: both jobs run every second after the deployment\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
