#!/usr/bin/env bash
# cron-cluster 1.1.3 with redis-leader 0.1.0 (npm, cron jobs that run on an elected host) elects a host that has stopped
# its jobs, if Redis was slow earlier.
#
# Needs:    Debian 12, Node 20.
# Expected: a host that has stopped its last job leaves the election, and another host runs the job.
# Seen:     while Redis stalls for longer than the TTL, renewals pile up. Each one then finds the lock expired and
#           starts an election loop of its own, and stop() cancels only one loop. Another one acquires the lock again
#           and keeps renewing it, so the job runs on no host while that process lives.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  cron-cluster@1.1.3 redis-leader@0.1.0 cron@1.8.3 redis@3.1.2 >/dev/null
start_redis

cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import cluster from 'cron-cluster'
import redis from 'redis'

const connect = () => redis.createClient(process.env.REDIS_SOCKET)

for (const stall of [0, 5]) {
  const hosts = new Set()
  const start = (host) => {
    const { CronJob } = cluster(connect(), { key: `billing-${stall}`, ttl: 2000, wait: 200 })
    const job = new CronJob('* * * * * *', () => hosts.add(host))
    job.start()
    return job
  }
  const observe = async () => {
    hosts.clear()
    await sleep(5000)
    return [...hosts].join(' and ') || 'no host'
  }

  // Redis stalls while Alice leads, and she appears to recover.
  const alice = start('alice')
  await sleep(500)
  connect().client('pause', stall * 1000)
  await sleep(stall * 1000 + 1000)
  console.log(`after a stall of ${stall} s, the job runs on ${await observe()}`)

  // The job is moved to Bob. Alice's process keeps running.
  alice.stop()
  await sleep(1000)
  start('bob')
  console.log(`  stopped on alice and started on bob, it runs on ${await observe()}`)
}
process.exit()
JS
seen=$(node main.mjs)
want='after a stall of 0 s, the job runs on alice
  stopped on alice and started on bob, it runs on bob
after a stall of 5 s, the job runs on alice
  stopped on alice and started on bob, it runs on no host'

printf 'expected: bob takes over in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
