#!/usr/bin/env bash
# @boringnode/queue 0.6.0 (npm, with Redis) stops a cron schedule if one worker dies while it claims a run.
#
# Needs:    Debian 12, Node 24 (or micromamba to install it).
# Expected: at worst that run is lost, and the other workers continue with the next.
# Seen:     a claim takes two requests: the first clears the time of the next run, and the second stores the new time.
#           If the second is not sent, no worker ever finds the schedule due, although it is still reported as active.
#           Declaring the schedule again repairs it.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

if (($(node -p 'parseInt(process.versions.node)' 2>/dev/null || echo 0) < 24)); then
  micromamba create --yes --prefix "$dir/node" --channel conda-forge nodejs=24 >log 2>&1 || { cat log >&2; exit 1; }
  PATH=$dir/node/bin:$PATH
fi
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @boringnode/queue@0.6.0 ioredis@5.11.1 >/dev/null
start_redis

cat >main.mjs <<'JS'
import { spawnSync } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { Job, Locator, QueueManager, Schedule, Worker } from '@boringnode/queue'
import { redis } from '@boringnode/queue/drivers/redis_adapter'
import Redis from 'ioredis'

const client = new Redis(process.env.REDIS_SOCKET)
const config = { default: 'redis', adapters: { redis: redis(client) }, worker: { idleDelay: '100ms' } }
let runs = 0

class Report extends Job {
  async execute () { runs++ }
}
Locator.register('Report', Report)
await QueueManager.init(config)

const [role, fate] = process.argv.slice(2)

if (role === 'first') {
  // This worker exits either after its first run, or just before it would send the second request of its claim.
  if (fate === 'dies during a claim') client.hset = () => process.exit()
  new Worker(config).start(['default'])
  for (let i = 0; i < 400 && !runs; i++) await sleep(50)
  process.exit(runs ? 0 : 1)
}

await client.flushall()
await Report.schedule({}).id('report').cron('*/2 * * * * *')
const first = spawnSync(process.execPath, ['main.mjs', 'first', fate], { stdio: 'inherit' })
if (first.status !== 0) throw new Error('the first worker has claimed nothing')

new Worker(config).start(['default'])
await sleep(8000)
const { status, nextRunAt } = await Schedule.find('report')
console.log(`first worker ${fate}: the second runs the job: ${runs > 0}, status: ${status}, has a next run: ${!!nextRunAt}`)
process.exit()
JS
seen=$(node main.mjs second 'stops between runs' && node main.mjs second 'dies during a claim')
want='first worker stops between runs: the second runs the job: true, status: active, has a next run: true
first worker dies during a claim: the second runs the job: false, status: active, has a next run: false'

printf 'expected: the second worker runs the job\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
