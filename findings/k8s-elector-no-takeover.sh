#!/usr/bin/env bash
# @codedependant/kubernetes-leader-election 1.0.1 (npm) leaves a group without a leader when the leader stops.
#
# Needs:    Node 20.
# Expected: the leader releases the lease, and a standby takes it.
# Seen:     no standby takes it. A process tries to become leader three times within a lease duration after its start,
#           and then never again. So the work that only a leader does stops until another process starts.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @codedependant/kubernetes-leader-election@1.0.1 @kubernetes/client-node@1.4.0 >/dev/null
cat >main.js <<'JS'
const { once } = require('node:events')
const { writeFileSync } = require('node:fs')
const { createServer } = require('node:http')
const { setTimeout: sleep } = require('node:timers/promises')

// It stands in for the Kubernetes API, with one lease.
const watchers = []
let lease, version = 0
const api = createServer(async (req, res) => {
  if (req.url.endsWith('?watch=true')) {
    res.flushHeaders()
    return watchers.push(res)
  }
  const sent = (await req.toArray()).join('')
  const isStale = lease && sent && JSON.parse(sent).metadata.resourceVersion !== lease.metadata.resourceVersion
  if (sent && !isStale) {
    lease = JSON.parse(sent)
    lease.metadata.resourceVersion = String(++version)
    for (const watcher of watchers) watcher.write(JSON.stringify({ type: 'MODIFIED', object: lease }) + '\n')
  }
  res.writeHead(isStale ? 409 : lease ? 200 : 404, { 'content-type': 'application/json' })
  res.end(JSON.stringify(lease ?? {}))
})

async function main () {
  await once(api.listen(0, '127.0.0.1'), 'listening')
  // The client accepts plain HTTP only with this setting.
  const cluster = { server: `http://127.0.0.1:${api.address().port}`, 'insecure-skip-tls-verify': true }
  writeFileSync('config', JSON.stringify({
    clusters: [{ name: 'test', cluster }],
    users: [{ name: 'test' }],
    contexts: [{ name: 'test', context: { cluster: 'test', user: 'test' } }],
    'current-context': 'test'
  }))
  Object.assign(process.env, { KUBECONFIG: 'config', KUBERNETES_SERVICE_HOST: '127.0.0.1' })
  const { Elector } = require('@codedependant/kubernetes-leader-election')

  const start = async (identity, seconds) => {
    const elector = new Elector({ identity, lease_duration_sec: 6, renew_interval_ms: 1000, auto_close: false })
    await elector.start()
    await sleep(seconds * 1000)
    return elector
  }
  const report = (event) => console.log(`${event}: the leader is ${lease.spec.holderIdentity ?? 'nobody'}`)

  const first = await start('worker-1', 2)
  await start('worker-2', 8)
  report('worker-1 and worker-2 run')
  await first.stop()
  await sleep(12000)
  report('worker-1 stopped two lease durations ago')
  await start('worker-3', 2)
  report('worker-3 has started')
  process.exit()
}
main()
JS
seen=$(node main.js)
want='worker-1 and worker-2 run: the leader is worker-1
worker-1 stopped two lease durations ago: the leader is nobody
worker-3 has started: the leader is worker-3'

printf 'expected: after worker-1, worker-2 is the leader\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
