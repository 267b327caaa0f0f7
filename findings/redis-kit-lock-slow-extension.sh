#!/usr/bin/env bash
# @redis-kit/lock 0.1.0-3 (npm) reports an expired lock as valid if one of three Redis nodes was slow to extend it.
#
# Needs:    Debian 12, Node 20.
# Expected: an extension subtracts the time that it took from the lock's validity, as an acquisition does.
# Seen:     it waits for all nodes, and counts the TTL from the last answer. If one node is paused for longer than the
#           TTL, the lock expires on the other two. The extension still succeeds, and two workers have a valid lock.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

start_redis_nodes
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @redis-kit/lock@0.1.0-3 redis@5.12.5 \
  >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Redlock } from '@redis-kit/lock'
import { createClient } from 'redis'

async function startWorker () {
  const clients = [1, 2, 3].map((node) => createClient({ socket: { path: `node${node}/redis.socket` } }))
  await Promise.all(clients.map((client) => client.connect()))
  return new Redlock(clients)
}
const first = await startWorker()
const second = await startWorker()
const held = await first.acquire('invoices', 5000)

// One node is paused for six seconds, just as the holder extends its lock.
const pid = Number(process.env.THIRD_PID)
process.kill(pid, 'SIGSTOP')
const extension = held.extend()
await sleep(6000)
process.kill(pid, 'SIGCONT')
console.log('the extension succeeds:', await extension)

const taken = await second.acquire('invoices', 5000)
console.log(`the lock is valid for worker 1: ${held.isValid}, and for worker 2: ${taken?.isValid}`)
process.exit()
JS
seen=$(timeout 60 node main.mjs)
want='the extension succeeds: true
the lock is valid for worker 1: true, and for worker 2: true'

printf 'expected: the lock is valid for at most one worker\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
