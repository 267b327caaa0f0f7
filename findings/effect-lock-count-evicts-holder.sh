#!/usr/bin/env bash
# effect-distributed-lock 0.0.11 (npm, semaphore in Redis) deletes a valid permit when a client with a shorter TTL reads
# the number of holders.
#
# Needs:    Debian 12, Node 20.
# Expected: a permit lasts for the TTL of its holder, and reading currentCount changes nothing.
# Seen:     Redis stores only the time of a permit's last renewal. Each operation, including the count, deletes the
#           permits that are older than the caller's own TTL. So a monitor frees the lock, and a second worker enters.
#           The holder can notice that only at its next renewal.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  effect-distributed-lock@0.0.11 effect@3.22.6 ioredis@5.11.1 >/dev/null
start_redis

cat >main.mjs <<'JS'
import { Effect, Option } from 'effect'
import { DistributedSemaphore, RedisBacking } from 'effect-distributed-lock'
import Redis from 'ioredis'

const main = Effect.gen(function * () {
  const alice = yield * DistributedSemaphore.make('backfill', { limit: 1, ttl: '5 minutes' })
  const bob = yield * DistributedSemaphore.make('backfill', { limit: 1, ttl: '5 minutes' })
  const monitor = yield * DistributedSemaphore.make('backfill', { limit: 1, ttl: '2 seconds' })
  const bobEnters = bob.withPermitsIfAvailable(1)(Effect.void).pipe(Effect.map(Option.isSome))

  // All of this happens while Alice holds the only permit.
  yield * alice.withPermits(1)(Effect.gen(function * () {
    yield * Effect.sleep('3 seconds')
    console.log('bob enters:', yield * bobEnters)
    console.log('the monitor counts:', yield * monitor.currentCount)
    console.log('bob enters:', yield * bobEnters)
  }))
  console.log('alice finishes without an error')
})

await main.pipe(Effect.provide(RedisBacking.layer(new Redis(process.env.REDIS_SOCKET))), Effect.runPromise)
process.exit()
JS
seen=$(node main.mjs)
want='bob enters: false
the monitor counts: 0
bob enters: true
alice finishes without an error'

printf 'expected: the monitor counts 1, and bob does not enter\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
