#!/usr/bin/env bash
# etcd3 1.1.2 (npm) loses the changes made during an outage if a watcher's connection drops again as it resumes.
#
# Needs:    Debian 12, Node 20.
# Expected: a watcher resumes after the last event that it has delivered, however often it reconnects.
# Seen:     that holds for one disconnect. But as soon as etcd confirms the resumed watch, the client advances to etcd's
#           current revision, before the missed events arrive. A second disconnect in that gap skips them without an
#           error, and later events are delivered as usual.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

start_etcd
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . etcd3@1.1.2 >/dev/null
cat >main.mjs <<'JS'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { Etcd3 } from 'etcd3'

// Only the watcher connects through this proxy.
const [host, port] = process.env.ENDPOINT.split(':')
const sockets = []
let reachable = true
const proxy = createServer({ noDelay: true }, (client) => {
  if (!reachable) return client.destroy()
  const server = connect({ host, port, noDelay: true })
  for (const socket of [client, server]) sockets.push(socket.on('error', () => {}))
  client.pipe(server).pipe(client)
})
await once(proxy.listen(0, host), 'listening')
const disconnect = () => sockets.splice(0).forEach((socket) => socket.destroy())
const writer = new Etcd3({ hosts: process.env.ENDPOINT })

async function watchThroughOutage (onResume) {
  const reader = new Etcd3({ hosts: `${host}:${proxy.address().port}` })
  const watcher = await reader.watch().key('owner').create()
  const owners = []
  watcher.on('put', (kv) => owners.push(String(kv.value)))
  await Promise.all([once(watcher, 'put'), writer.put('owner').value('worker-1')])

  // The owner changes during the outage.
  reachable = false
  disconnect()
  await writer.put('owner').value('worker-2')
  reachable = true
  await once(watcher, 'connected')
  await onResume(watcher)

  // It changes again when the network is stable.
  await writer.put('owner').value('worker-3')
  while (!owners.includes('worker-3')) await sleep(100)
  await watcher.cancel()
  return owners.join(', ')
}

console.log('one disconnect:', await watchThroughOutage(() => {}))

// etcd sends missed events every 100 ms, so they occasionally arrive before the second disconnect.
let owners
for (let attempt = 0; attempt < 5; attempt++) {
  owners = await watchThroughOutage((watcher) => {
    disconnect()
    return once(watcher, 'connected')
  })
  if (!owners.includes('worker-2')) break
}
console.log('two disconnects:', owners)
process.exit()
JS
seen=$(timeout 120 node main.mjs)
want='one disconnect: worker-1, worker-2, worker-3
two disconnects: worker-1, worker-3'

printf 'expected: the watcher reports all three owners both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
