#!/usr/bin/env bash
# etcd3 1.1.2 (npm) keeps reporting the former leader of an election after etcd has come back empty.
#
# Needs:    Debian 12, Node 20.
# Expected: the observer reports the new leader, or an error, as the former leader's campaign does.
# Seen:     it reconnects, and waits for the deletion of the former leader's key, which the new cluster never had. It
#           reports no error and misses each later leader, even after the new cluster's revision has passed the old one.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

# This installs etcd and finds a free port. The program then starts and stops etcd itself.
start_etcd
kill $!
wait

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . etcd3@1.1.2 >/dev/null
cat >main.mjs <<'JS'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Etcd3 } from 'etcd3'

let etcd
process.on('exit', () => etcd.kill('SIGKILL')).on('SIGTERM', () => process.exit(1))
function startEtcd (volume) {
  const url = `http://${process.env.ENDPOINT}`
  etcd = spawn('usr/bin/etcd', ['--data-dir', volume, '--listen-client-urls', url, '--advertise-client-urls', url,
    '--listen-peer-urls', 'http://127.0.0.1:0'])
  return new Promise((resolve) => etcd.stderr.on('data', (log) => log.includes('client requests on') && resolve()))
}

const connect = () => new Etcd3({ hosts: process.env.ENDPOINT })
async function elect (name) {
  const campaign = connect().election('scheduler', 10).campaign(name)
  await once(campaign, 'elected')
  return campaign
}

await startEtcd('volume-1')
const first = await elect('worker-1')
const client = connect()
const observer = await client.election('scheduler').observe()
const errors = []
observer.on('error', (error) => errors.push(error))

// A watcher of the same client shows when its watches have resumed.
const watcher = await client.watch().key('unrelated').create()
const resumed = once(watcher, 'connected')

// etcd loses its volume.
const deposed = once(first, 'error')
etcd.kill('SIGKILL')
await once(etcd, 'exit')
await startEtcd('volume-2')
await Promise.all([deposed, resumed])
console.log('etcd is empty: the campaign of worker-1 reports an error')

// The old cluster saw only one election, so the second one here is beyond its revision.
for (const name of ['worker-2', 'worker-3']) {
  const campaign = await elect(name)
  await sleep(3000)
  const fresh = await connect().election('scheduler').observe()
  console.log(`${name} is elected: a new observer reports ${fresh.leader()}, the running one ${observer.leader()}`)
  await campaign.resign()
}
console.log('errors of the running observer:', errors.length)
process.exit()
JS
seen=$(timeout 120 node main.mjs)
want='etcd is empty: the campaign of worker-1 reports an error
worker-2 is elected: a new observer reports worker-2, the running one worker-1
worker-3 is elected: a new observer reports worker-3, the running one worker-1
errors of the running observer: 0'

printf 'expected: both observers report the same leader\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
