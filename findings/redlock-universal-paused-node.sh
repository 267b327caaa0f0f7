#!/usr/bin/env bash
# redlock-universal 0.8.5 (npm) lets a second worker into `using` while one of three Redis nodes is paused.
#
# Needs:    Debian 12, Node 20.
# Expected: two healthy nodes are a quorum, so the lock is extended. If it is not, the holder's signal is aborted before
#           the lock expires.
# Seen:     with default settings, the lock expires and a second worker starts its job before the first is told. Every
#           step waits 5 s for the paused node. The TTL is counted from the end of that wait, and an extension waits
#           once more, for a read, before it writes.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

start_redis_nodes
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . redlock-universal@0.8.5 ioredis@5.11.1 \
  >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import Redis from 'ioredis'
import { createRedlock, IoredisAdapter } from 'redlock-universal'

async function connect () {
  const clients = [1, 2, 3].map((node) => new Redis({ path: `node${node}/redis.socket` }))
  await Promise.all(clients.map((client) => client.ping()))
  return clients
}
const newLock = (clients, key) => createRedlock({ key, adapters: clients.map((client) => new IoredisAdapter(client)) })

async function run (label, key, fault) {
  const first = await connect()
  const second = await connect()
  fault()

  await newLock(first, key).using(async (signal) => {
    // The second worker starts as soon as the key has expired, or after the TTL of 30 s has long passed.
    const deadline = Date.now() + 35000
    while (await second[0].exists(key) && Date.now() < deadline) await sleep(100)

    const outcome = await newLock(second, key)
      .using(async () => `worker 2 runs, and worker 1 is aborted: ${signal.aborted}`)
      .catch((error) => `worker 2 gets ${error.name}`)
    console.log(`${label}: ${outcome}`)
  })
}

await run('three healthy nodes', 'invoices', () => {})
await run('one paused node', 'reports', () => process.kill(Number(process.env.THIRD_PID), 'SIGSTOP'))
process.exit()
JS
seen=$(timeout 180 node main.mjs)
want='three healthy nodes: worker 2 gets LockAcquisitionError
one paused node: worker 2 runs, and worker 1 is aborted: false'

printf 'expected: worker 2 is refused, or worker 1 has been aborted\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
