#!/usr/bin/env bash
# mongo-leader 1.6.7 (npm, leader election in MongoDB) replaces a healthy leader whenever its TTL has passed.
#
# Needs:    Node 20.
# Expected: the leader renews its lock after half the TTL, as the README says, and so stays the leader.
# Seen:     the renewal leaves the time unchanged from which MongoDB counts the TTL. So MongoDB deletes the lock, and
#           another process is elected. The old leader hears of it at its next renewal. Until then, for up to half the
#           TTL, both do the work that only one should do.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . mongo-leader@1.6.7 >/dev/null
cat >main.js <<'JS'
const { setTimeout: sleep } = require('node:timers/promises')
const { Leader } = require('mongo-leader')

// It stands in for MongoDB, with one collection. Each second, it deletes what is older than the TTL index allows.
let lock, expireAfterSeconds
const collection = {
  createIndex: async (fields, options) => ({ expireAfterSeconds } = options),
  findOneAndUpdate: async (filter, update, options) => {
    const isFound = lock !== undefined && Object.entries(filter).every(([field, value]) => lock[field] === value)
    if (isFound) Object.assign(lock, update.$set)
    else if (options.upsert) lock = { ...update.$setOnInsert }
    return { lastErrorObject: { updatedExisting: isFound } }
  }
}
const db = {
  command: async () => {},
  admin: () => db,
  listCollections: () => ({ hasNext: async () => true }),
  collection: () => collection
}
setInterval(() => {
  if (lock && Date.now() - lock.createdAt > expireAfterSeconds * 1000) lock = undefined
}, 1000)

async function main () {
  const leaders = new Set()
  const report = (event) => console.log(`${event}, leaders now: ${[...leaders].join(', ')}`)
  for (const name of ['worker-1', 'worker-2']) {
    const leader = new Leader(db, { ttl: 5500 })
    leader.on('elected', () => {
      leaders.add(name)
      report(`${name} is elected`)
    })
    leader.on('revoked', () => {
      leaders.delete(name)
      report(`${name} is revoked`)
    })
    await leader.start()
  }
  await sleep(10000)
  process.exit()
}
main()
JS
seen=$(node main.js)
want='worker-1 is elected, leaders now: worker-1
worker-2 is elected, leaders now: worker-1, worker-2
worker-1 is revoked, leaders now: worker-2'

printf 'expected: only worker-1 is elected\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
