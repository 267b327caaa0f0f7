#!/usr/bin/env bash
# etcd3 1.1.2 (npm) elects a standby that has left the election, so there are two leaders.
#
# Needs:    Debian 12, Node 20.
# Expected: a standby that has resigned is never elected. When the leader resigns, only the next candidate is.
# Seen:     both get the event "elected". A campaign keeps watching its predecessor after resign(), and reports success
#           when that key is deleted, although its own key is gone.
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

const connect = () => new Etcd3({ hosts: process.env.ENDPOINT }).election('scheduler')
const elected = []

async function join (name) {
  const campaign = connect().campaign(name).on('elected', () => elected.push(name))
  await sleep(2000)
  return campaign
}

async function report (event) {
  await sleep(2000)
  const names = elected.splice(0).sort().join(' and ') || 'none'
  console.log(`${event}: elected ${names}; the leader in etcd is ${await connect().leader()}`)
}

const leader = await join('worker-1')
const standby = await join('worker-2')
await join('worker-3')
await report('three workers join')

await standby.resign()
await report('worker-2 resigns')

await leader.resign()
await report('worker-1 resigns')
process.exit()
JS
seen=$(node main.mjs)
want='three workers join: elected worker-1; the leader in etcd is worker-1
worker-2 resigns: elected none; the leader in etcd is worker-1
worker-1 resigns: elected worker-2 and worker-3; the leader in etcd is worker-3'

printf 'expected: after worker-1, only worker-3 is elected\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
