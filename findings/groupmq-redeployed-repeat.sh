#!/usr/bin/env bash
# groupmq 1.1.0 (npm) keeps running a repeating job after its removal, if more than one deployment has declared it.
#
# Needs:    Debian 12, Node 20.
# Expected: a repeating job is identified by its group and interval, which is all that removeRepeatingJob takes.
#           Declaring it again replaces it, or at least the removal stops it.
# Seen:     each declaration adds a schedule, even with the same jobId, and overwrites the reference to the previous
#           schedule. The removal stops only the newest and reports success. A second removal finds nothing.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . groupmq@1.1.0 ioredis@5.11.1 >/dev/null
start_redis

cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Queue, Worker } from 'groupmq'
import Redis from 'ioredis'

const connect = () => new Queue({ redis: new Redis(process.env.REDIS_SOCKET), namespace: 'jobs' })
const repeat = { every: 2000 }

// Three releases declare the job when they start.
for (const release of [1, 2, 3]) {
  await connect().add({ groupId: 'reports', jobId: 'summary', data: { release }, repeat })
}

// The fourth release retires the job before any worker has run it.
const queue = connect()
const first = await queue.removeRepeatingJob('reports', repeat)
const second = await queue.removeRepeatingJob('reports', repeat)
console.log(`removals report: ${first}, ${second}`)

const releases = new Set()
new Worker({ queue, schedulerIntervalMs: 500, handler: async job => { releases.add(job.data.release) } }).run()
await sleep(10000)
console.log('reports from releases:', [...releases].sort().join(', '))
process.exit()
JS
seen=$(node main.mjs)
want='removals report: true, false
reports from releases: 1, 2'

printf 'expected: no report is sent after the removal\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
