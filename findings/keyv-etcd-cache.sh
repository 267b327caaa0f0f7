#!/usr/bin/env bash
# @keyv/etcd 2.1.1 (npm, keeps Keyv's entries in etcd) stores nothing any more when its TTL has passed once.
#
# Needs:    Debian 12, Node 20.
# Expected: with a TTL of 10 seconds, each exchange rate stays in the cache for 10 seconds.
# Seen:     a rate that is stored after 5 seconds is gone 7 seconds later, and from then on, none can be stored. All
#           entries share the lease that the package gets at its start, and it never gets another one. If the TTL is
#           set for Keyv instead, entries expire on time, but etcd keeps them until somebody asks for them.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @keyv/etcd@2.1.1 keyv@5.6.0 >/dev/null
{
  apt-get download etcd-server
} >log 2>&1 || { cat log >&2; exit 1; }
dpkg-deb -x etcd-server_*.deb .

cat >main.mjs <<'JS'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import KeyvEtcd from '@keyv/etcd'
import Keyv from 'keyv'

async function freePort () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

const address = `127.0.0.1:${await freePort()}`
const url = `http://${address}`
const peer = `http://127.0.0.1:${await freePort()}`
const etcd = spawn('usr/bin/etcd', [
  '--listen-client-urls', url, '--advertise-client-urls', url, '--listen-peer-urls', peer,
  '--initial-advertise-peer-urls', peer, '--initial-cluster', `default=${peer}`
], { stdio: 'ignore' })
process.on('exit', () => etcd.kill('SIGKILL'))
while (!await fetch(`${url}/health`).then(({ ok }) => ok, () => false)) await sleep(100)

const rates = new Keyv(new KeyvEtcd(`etcd://${address}`, { ttl: 10000 }))
rates.on('error', () => {})
await rates.set('EUR/USD', 1.08)
await sleep(5000)
await rates.set('EUR/JPY', 160)
await sleep(7000)
console.log(`after 7 seconds: ${await rates.get('EUR/JPY')}`)
await rates.set('EUR/JPY', 160)
console.log(`stored again: ${await rates.get('EUR/JPY')}`)
process.exit()
JS
seen=$(node main.mjs)
want='after 7 seconds: undefined
stored again: undefined'

printf 'expected: 160 each time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
