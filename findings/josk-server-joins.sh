#!/usr/bin/env bash
# josk 5.0.0 (npm, scheduler for several servers) starts a second run of a running job when another server starts.
#
# Needs:    Debian 12, Node 20.
# Expected: a job does not run again until it calls ready(), or until zombieTime (15 minutes) has elapsed. A server
#           that starts during a deployment and declares the same job does not change that.
# Seen:     the only mark of a running job is that its next run is postponed by zombieTime. Each setInterval overwrites
#           that time with one interval from now, even if nothing has changed. The job then runs concurrently.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . josk@5.0.0 redis@4.7.1 >/dev/null
start_redis

cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { JoSk, RedisAdapter } from 'josk'
import { createClient } from 'redis'

let running = 0

// The job takes a minute, so no run finishes during this program.
async function sync (ready) {
  running++
  await sleep(60000)
  running--
  ready()
}

async function startServer () {
  const client = await createClient({ socket: { path: process.env.REDIS_SOCKET } }).connect()
  const jobs = new JoSk({ adapter: new RedisAdapter({ client, prefix: 'shop' }) })
  await jobs.setInterval(sync, 3000, 'sync')
}

await startServer()
await startServer()
await sleep(12000)
console.log('with two servers, concurrent runs:', running)

await startServer()
await sleep(8000)
console.log('after a third has started, concurrent runs:', running)
process.exit()
JS
seen=$(node main.mjs)
want='with two servers, concurrent runs: 1
after a third has started, concurrent runs: 2'

printf 'expected: the job runs on one server at a time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
