#!/usr/bin/env bash
# antietcd 1.3.1 (npm, a small replacement for etcd) forgets a held lock when it restarts, although persistence is on.
#
# Needs:    Node 20.
# Expected: as in etcd, a lease and its keys survive a restart, so a holder can trust its lock until the TTL has
#           elapsed.
# Seen:     a second worker gets the lock seconds into the first worker's lease of ten minutes. Ordinary keys survive,
#           but the data file omits leases and their keys. The README's section on persistence does not mention this.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . antietcd@1.3.1 >/dev/null
cat >main.mjs <<'JS'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

const probe = createServer().listen(0)
const { port } = probe.address()
probe.close()

async function call (path, request) {
  const headers = { 'content-type': 'application/json' }
  const response = await fetch(`http://127.0.0.1:${port}/v3/${path}`, { method: 'POST', headers, body: JSON.stringify(request) })
  return response.json()
}
const read = (key) => call('kv/range', { key: btoa(key) })

async function start () {
  const server = spawn('node_modules/.bin/antietcd', ['--ip', '127.0.0.1', '--port', port, '--data', 'data.gz'], { stdio: 'ignore' })
  process.on('exit', () => server.kill())
  for (let i = 0; i < 100 && !await read('/config').catch(() => false); i++) await sleep(200)
  return server
}

async function attempt (name) {
  const key = btoa('/lock')
  const { ID } = await call('lease/grant', { TTL: 600 })
  const { succeeded } = await call('kv/txn', {
    compare: [{ key, target: 'CREATE', create_revision: 0 }],
    success: [{ request_put: { key, value: btoa(name), lease: ID } }]
  })
  console.log(name, succeeded ? 'gets the lock' : 'is refused')
}

const server = await start()
await attempt('worker-1')
await attempt('worker-2')
await call('kv/put', { key: btoa('/config'), value: btoa('survives') })

server.kill()
await once(server, 'exit')
await start()
console.log(`the server restarts, and a key written after the lock ${atob((await read('/config')).kvs[0].value)}`)
await attempt('worker-2')
process.exit()
JS
seen=$(node main.mjs)
want='worker-1 gets the lock
worker-2 is refused
the server restarts, and a key written after the lock survives
worker-2 gets the lock'

printf 'expected: worker-2 is refused both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
