#!/usr/bin/env bash
# zookeeper-watcher 1.0.2 (npm) never reports a node of ZooKeeper again after the node was deleted once.
#
# Needs:    Debian 12, Node 20, Java.
# Expected: watch('/leader') calls back on each change, so also when the next leader creates the node again.
# Seen:     the last call is the one for the deletion. The package watches with getData, which sets no watch on a node
#           that does not exist. So when a leader has stopped, all other processes believe until their restart that
#           there is none. A node that is created after the call of watch is never reported either.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . zookeeper-watcher@1.0.2 >/dev/null
{
  apt-get download libzookeeper-java libslf4j-java libnetty-java libcommons-cli-java libcommons-io-java \
    libdropwizard-metrics-java libsnappy-java
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { writeFileSync } = require('node:fs')
const { createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const { CreateMode } = require('node-zookeeper-client')
const ZooKeeperWatcher = require('zookeeper-watcher')

async function freePort () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

async function main () {
  const port = await freePort()
  writeFileSync('zoo.cfg', `dataDir=data\nclientPortAddress=127.0.0.1\nclientPort=${port}\nadmin.enableServer=false\n`)
  const java = ['-cp', 'usr/share/java/*', 'org.apache.zookeeper.server.ZooKeeperServerMain', 'zoo.cfg']
  const zookeeper = spawn('java', java, { stdio: 'ignore' })
  process.on('exit', () => zookeeper.kill())

  const connect = async () => {
    const client = new ZooKeeperWatcher({ hosts: [`127.0.0.1:${port}`] })
    await once(client, 'connected')
    return client
  }
  const lead = async (name) => {
    const client = await connect()
    await promisify(client.create).call(client, '/leader', Buffer.from(name), CreateMode.EPHEMERAL)
    console.log(`${name} leads`)
    return client
  }
  const first = await lead('worker-1')
  const standby = await connect()
  let heard
  standby.watch('/leader', (err, name) => {
    heard = err ? err.name : String(name)
    console.log(`  a watcher hears: ${heard}`)
  })
  while (heard !== 'worker-1') await sleep(100)
  first.close()
  while (heard !== 'NO_NODE') await sleep(100)
  await lead('worker-2')
  await sleep(5000)
  process.exit()
}
main()
JS
seen=$(node main.js)
want='worker-1 leads
  a watcher hears: worker-1
  a watcher hears: NO_NODE
worker-2 leads'

printf 'expected: the watcher also hears of worker-2\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
