#!/usr/bin/env bash
# ts-safe-redis-leader 0.0.5 (npm, leader election in Redis) can leave two leaders after an outage of a second.
#
# Needs:    Node 20.
# Expected: when Redis is back, the leader renews its lock, or it hears that it is demoted and another one is elected.
# Seen:     after one failed request, a process never asks Redis again. So the leader goes on without a lock, and the
#           next process that starts is elected beside it. Standbys no longer take over, even if the leader dies. With
#           the README's settings for the Redis client, a request fails as soon as the connection is lost.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  ts-safe-redis-leader@0.0.5 ioredis@4.31.0 >/dev/null
cat >main.js <<'JS'
const { once } = require('node:events')
const { createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const Redis = require('ioredis')
const { SafeRedisLeader } = require('ts-safe-redis-leader')

// It stands in for Redis, with one lock.
const sockets = new Set()
let holder, expiry
const redis = createServer((socket) => {
  sockets.add(socket)
  socket.on('data', (data) => {
    for (const command of data.toString().split(/\*\d+\r\n/).slice(1)) {
      const [name, ...args] = command.split('\r\n').filter((_, i) => i % 2)
      if (Date.now() > expiry) holder = undefined
      if (name === 'info') socket.write('$9\r\nloading:0\r\n')
      if (name === 'set') { // a process asks for the lock
        const [, id, , ttl] = args
        socket.write(holder ? '$-1\r\n' : '+OK\r\n')
        if (!holder) [holder, expiry] = [id, Date.now() + Number(ttl)]
      }
      if (name === 'evalsha') { // a process renews its lock
        const [, , , id, ttl] = args
        socket.write(holder === id ? ':1\r\n' : '$-1\r\n')
        if (holder === id) expiry = Date.now() + Number(ttl)
      }
    }
  })
})

const leaders = new Set()
const start = async (name, port) => {
  const client = new Redis({ port, autoResubscribe: false, lazyConnect: true, maxRetriesPerRequest: 0 })
  client.on('error', () => {})
  const worker = new SafeRedisLeader(client, 1000, 500, 'billing')
  worker.on('elected', () => leaders.add(name))
  worker.on('demoted', () => leaders.delete(name))
  worker.on('error', () => {})
  await worker.elect()
  await sleep(2000)
}
const report = (event) => {
  console.log(`${event}: led by ${[...leaders].join(' and ')}, the lock is ${Date.now() > expiry ? 'free' : 'taken'}`)
}

async function main () {
  await once(redis.listen(0, '127.0.0.1'), 'listening')
  const { port } = redis.address()
  await start('worker-1', port)
  await start('worker-2', port)
  report('worker-1 and worker-2 run')
  redis.close()
  for (const socket of sockets) socket.destroy()
  await sleep(1000)
  await once(redis.listen(port, '127.0.0.1'), 'listening')
  await sleep(5000)
  report('Redis was away for 1 s, 5 s ago')
  await start('worker-3', port)
  report('worker-3 has started')
  process.exit()
}
main()
JS
seen=$(node main.js)
want='worker-1 and worker-2 run: led by worker-1, the lock is taken
Redis was away for 1 s, 5 s ago: led by worker-1, the lock is free
worker-3 has started: led by worker-1 and worker-3, the lock is taken'

printf 'expected: there is one leader at a time, and it has the lock\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
