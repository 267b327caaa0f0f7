#!/usr/bin/env bash
# etcd3 1.1.2 (npm) never releases a lock if a job is still running when its next run tries the same Lock object.
#
# Needs:    Debian 12, Node 20.
# Expected: the overlapping run of lock.do() is refused, and the lock is free when the slow run has ended.
# Seen:     the slow run ends without an error, but its lease is renewed until the process exits, so all later runs on
#           all hosts are refused. The object remembers only the lease of its latest attempt, and revokes that one
#           instead.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

start_etcd
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . etcd3@1.1.2 >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Etcd3 } from 'etcd3'

const newLock = () => new Etcd3({ hosts: process.env.ENDPOINT }).lock('report').ttl(3)
const lock = newLock()

async function run (name, lock, job = () => {}) {
  const result = await lock.do(job).then(() => 'done', (err) => err.constructor.name)
  console.log(`${name}: ${result}`)
}

// As long as runs do not overlap, the object can be reused.
await run('run 1', lock)

// Run 3 is due while run 2 is still working.
await run('run 2, which is slow', lock, async () => {
  await sleep(1000)
  await run('run 3, during run 2', lock)
})

await sleep(12000)
await run('run 4, four TTLs later', lock)
await run('another client', newLock())
process.exit()
JS
seen=$(node main.mjs)
want='run 1: done
run 3, during run 2: EtcdLockFailedError
run 2, which is slow: done
run 4, four TTLs later: EtcdLockFailedError
another client: EtcdLockFailedError'

printf 'expected: only run 3 is refused\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
