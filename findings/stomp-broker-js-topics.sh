#!/usr/bin/env bash
# stomp-broker-js 1.3.0 (npm, a message broker) gives messages to subscribers of other topics, and changes their text.
#
# Needs:    Node 20.
# Expected: subscribers of /orders get all messages to /orders, with the text that was sent. Subscribers of
#           /orders.cancelled get the messages to /orders.cancelled, and no others.
# Seen:     subscribers of /orders.cancelled get those to /orders too, as the broker compares no more parts of the names
#           than the message's topic has. And if a client sends a text with an empty line, a comma takes its place.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  stomp-broker-js@1.3.0 @stomp/stompjs@7.5.0 ws@8.18.3 >/dev/null
cat >main.js <<'JS'
const { once } = require('node:events')
const { createServer } = require('node:http')
const { setTimeout: sleep } = require('node:timers/promises')
const { Client } = require('@stomp/stompjs')
const Broker = require('stomp-broker-js')
const { WebSocket } = require('ws')

async function main () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  new Broker({ server })
  const connect = () => new Promise((resolve) => {
    const client = new Client({
      webSocketFactory: () => new WebSocket(`ws://127.0.0.1:${server.address().port}/stomp`),
      onConnect: () => resolve(client)
    })
    client.activate()
  })

  const subscriber = await connect()
  for (const topic of ['/orders', '/orders.cancelled']) {
    subscriber.subscribe(topic, ({ body }) => console.log(`${topic}: ${JSON.stringify(body)}`))
  }
  await sleep(200)
  const shop = await connect()
  shop.publish({ destination: '/orders', body: '2 chairs\n\n1 table' })
  await sleep(200)
  shop.publish({ destination: '/orders.cancelled', body: '1 lamp' })
  await sleep(200)
  process.exit()
}
main()
JS
seen=$(node --no-deprecation main.js)
want='/orders: "2 chairs,1 table"
/orders.cancelled: "2 chairs,1 table"
/orders.cancelled: "1 lamp"'

printf 'expected:\n%s\nseen:\n%s\n' '/orders: "2 chairs\n\n1 table"
/orders.cancelled: "1 lamp"' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
