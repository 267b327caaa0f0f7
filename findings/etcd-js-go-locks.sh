#!/usr/bin/env bash
# etcd3 1.1.2 (npm) and etcd's own tools give one lock to two owners.
#
# Needs:    Debian 12, Node 20.
# Expected: the lock "deploy" of etcd3 is also the lock "deploy" of etcdctl and of etcd's client for Go. So a service in
#           Node, one in Go and a script exclude each other, as they do in the leader elections of these packages.
# Seen:     both get the lock, and both deploy. etcd3 stores a key with the lock's name, while the others store their
#           keys below that name and look only there.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . etcd3@1.1.2 >/dev/null
{
  apt-get download etcd-client etcd-server
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const { Etcd3 } = require('etcd3')

async function freePort () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

async function main () {
  const url = `http://127.0.0.1:${await freePort()}`
  const peer = `http://127.0.0.1:${await freePort()}`
  const etcd = spawn('usr/bin/etcd', [
    '--listen-client-urls', url, '--advertise-client-urls', url, '--listen-peer-urls', peer,
    '--initial-advertise-peer-urls', peer, '--initial-cluster', `default=${peer}`
  ], { stdio: 'ignore' })
  process.on('exit', () => etcd.kill('SIGKILL'))
  const client = new Etcd3({ hosts: url })
  while (!await client.put('ready').value('').catch(() => {})) await sleep(100)

  // etcdctl waits until it has the lock or is elected. Then it prints its key.
  const etcdctl = async (...args) => {
    const options = { env: { ETCDCTL_API: '3' }, stdio: ['ignore', 'pipe', 'ignore'] }
    const command = spawn('usr/bin/etcdctl', ['--endpoints', url, ...args], options)
    const result = await Promise.race([once(command.stdout, 'data').then(() => 'gets it too'), sleep(10000, 'waits')])
    command.kill('SIGINT')
    await once(command, 'exit')
    return result
  }
  const campaign = client.election('deploy').campaign('node')
  await campaign.wait()
  console.log(`Node is the leader, and etcdctl ${await etcdctl('elect', 'election/deploy', 'script')}`)
  await client.lock('deploy').acquire()
  console.log(`Node has the lock, and etcdctl ${await etcdctl('lock', 'deploy')}`)
  process.exit()
}
main()
JS
seen=$(node main.js)
want='Node is the leader, and etcdctl waits
Node has the lock, and etcdctl gets it too'

printf 'expected: etcdctl waits both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
