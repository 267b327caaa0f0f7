#!/usr/bin/env bash
# @platformatic/job-queue 0.5.0 (npm) loses the running job of a service that crashes, unless it has just started.
#
# Needs:    Node 20.
# Expected: when the service is back, its job runs again after the visibility timeout. The README says that the reaper
#           looks for such jobs when it starts.
# Seen:     the reaper looks only at the jobs of registered workers. A worker registers when it starts, for twice the
#           timeout (a minute by default), and never renews that. If the service crashes later, and its reaper with it,
#           the job counts as running for good. To add it again has no effect.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @platformatic/job-queue@0.5.0 >/dev/null
cat >service.mjs <<'JS'
import { FileStorage, Queue, Reaper } from '@platformatic/job-queue'

const [basePath, delay] = process.argv.slice(2)
const storage = new FileStorage({ basePath })
const queue = new Queue({ storage, visibilityTimeout: 5000 })
queue.execute(async () => {
  console.log('runs')
  await new Promise(() => {})
})
await queue.start()
await new Reaper({ storage, visibilityTimeout: 5000 }).start()
setTimeout(() => queue.enqueue('invoice-1', {}), delay)
JS
cat >main.mjs <<'JS'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'

const start = (...args) => spawn('node', ['service.mjs', ...args], { stdio: ['ignore', 'pipe', 'inherit'] })
const crash = async (delay) => {
  const service = start(`jobs-${delay}`, delay)
  await once(service.stdout, 'data')
  service.kill('SIGKILL')
  await once(service, 'exit')

  const next = start(`jobs-${delay}`, 0)
  const runs = await Promise.race([once(next.stdout, 'data').then(() => true), sleep(15000, false)])
  next.kill('SIGKILL')
  return runs ? 'the job runs again' : 'the job never runs again'
}
const [early, late] = await Promise.all([crash(0), crash(12000)])
console.log(`crash after the start: ${early}`)
console.log(`crash 12 seconds later: ${late}`)
JS
seen=$(node main.mjs)
want='crash after the start: the job runs again
crash 12 seconds later: the job never runs again'

printf 'expected: the job runs again both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
