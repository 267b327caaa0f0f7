#!/usr/bin/env bash
# Mosquitto 2.0.11 (MQTT broker in Debian 12) loses the messages of a worker that dies, even with quality of service 1.
#
# Needs:    Debian 12, Node 20.
# Expected: quality of service 1 means "at least once". So when a worker dies, another worker of the shared subscription
#           gets the messages that it had not acknowledged. Section 4.8.2 of MQTT 5 recommends that.
# Seen:     the broker deletes them with the dead worker's session, while the other worker idles. It also deletes those
#           that it had not sent to the dead worker yet. So a crash of a slow worker can lose hundreds of messages that
#           the broker had accepted.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . mqtt@5.16.1 >/dev/null
{
  apt-get download mosquitto libdlt2 libnsl2 libwrap0
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { writeFileSync } = require('node:fs')
const { createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const mqtt = require('mqtt')

async function freePort () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

async function main () {
  const port = await freePort()
  writeFileSync('mosquitto.conf', `listener ${port} 127.0.0.1\nallow_anonymous true\nuser root\n`)
  const env = { LD_LIBRARY_PATH: process.env.LIBRARIES }
  const broker = spawn('usr/sbin/mosquitto', ['-c', 'mosquitto.conf'], { stdio: 'ignore', env })
  process.on('exit', () => broker.kill())
  const connect = () => mqtt.connectAsync({ host: '127.0.0.1', port, protocolVersion: 5 })

  const handled = new Set()
  const work = async (handle) => {
    const worker = await connect()
    worker.handleMessage = handle // The client acknowledges a message when handle calls done.
    await worker.subscribeAsync('$share/billing/orders', { qos: 1 })
    return worker
  }
  await work(({ payload }, done) => { handled.add(String(payload)); done() })
  const slow = await work(() => {}) // It still works on its first message when it dies.

  const shop = await connect()
  const order = async (from, to) => {
    for (let i = from; i <= to; i++) await shop.publishAsync('orders', `order-${i}`, { qos: 1 })
    await sleep(5000)
  }
  await order(1, 20)
  slow.options.reconnectPeriod = 0
  slow.stream.destroy()
  await order(21, 30)
  console.log(`the broker has accepted 30 orders, one worker has died, the other has handled ${handled.size}`)
  process.exit()
}
main()
JS
LIBRARIES=$(printf '%s:' "$dir"/{,usr/}lib/*-linux-gnu)
export LIBRARIES
seen=$(node main.js)
want='the broker has accepted 30 orders, one worker has died, the other has handled 20'

printf 'expected: the other has handled all 30\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
