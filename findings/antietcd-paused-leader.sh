#!/usr/bin/env bash
# antietcd 1.3.1 (npm, a small replacement for etcd) expires a healthy client's lease while it replaces a paused leader.
#
# Needs:    Node 20.
# Expected: as in etcd, a new leader gives every lease its full TTL again, since no client could renew during the
#           election.
# Seen:     the new leader keeps the old deadlines, and revokes a short lease as soon as it takes over. With the default
#           timeouts, a client that renews a lease of 4 seconds twice a second through a healthy member loses the lease.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . antietcd@1.3.1 >/dev/null
cat >main.mjs <<'JS'
import { spawn } from 'node:child_process'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

const probes = [1, 2, 3].map(() => createServer().listen(0))
const ports = probes.map((probe) => probe.address().port)
probes.forEach((probe) => probe.close())

const cluster = ports.map((port) => `node${port}=http://127.0.0.1:${port}`).join()
const members = ports.map((port) => {
  const flags = ['--ip', '127.0.0.1', '--port', port, '--node_id', `node${port}`, '--cluster', cluster, '--cluster_key', 'test']
  const server = spawn('node_modules/.bin/antietcd', flags, { stdio: 'ignore' })
  process.on('exit', () => server.kill('SIGKILL'))
  return { port, server }
})

function call ({ port }, path, request) {
  const headers = { 'content-type': 'application/json' }
  return fetch(`http://127.0.0.1:${port}/v3/${path}`, { method: 'POST', headers, body: JSON.stringify(request) })
}

async function findLeader (candidates) {
  for (let i = 0; i < 200; i++) {
    await sleep(300)
    for (const member of candidates) {
      const response = await call(member, 'kv/range', { key: btoa('/any'), leaderonly: true }).catch(() => ({}))
      if (response.ok) return member
    }
  }
  throw new Error('no leader was elected')
}

// Let all members join before we look for the leader.
await sleep(12000)
const leader = await findLeader(members)
const followers = members.filter((member) => member !== leader)

// The client renews two leases through a follower, and ignores failures.
const renew = (ID) => call(followers[0], 'lease/keepalive', { ID })
const leases = []
for (const TTL of [4, 60]) {
  const { ID } = await (await call(followers[0], 'lease/grant', { TTL })).json()
  setInterval(() => renew(ID).catch(() => {}), 500)
  leases.push({ ID, TTL })
}

async function report (event) {
  for (const { ID, TTL } of leases) {
    const response = await renew(ID)
    console.log(`${event}, TTL ${TTL} s: ${response.ok ? 'renewed' : (await response.text()).trim()}`)
  }
}

await sleep(6000)
await report('before the pause')

leader.server.kill('SIGSTOP')
await findLeader(followers)
await sleep(1000)
await report('under the new leader')
process.exit()
JS
seen=$(node main.mjs)
want='before the pause, TTL 4 s: renewed
before the pause, TTL 60 s: renewed
under the new leader, TTL 4 s: unknown lease
under the new leader, TTL 60 s: renewed'

printf 'expected: both leases are renewed under the new leader\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
