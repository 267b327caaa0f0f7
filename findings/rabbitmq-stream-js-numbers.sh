#!/usr/bin/env bash
# rabbitmq-stream-js-client 1.0.0 (npm) changes the numbers in a message's application properties.
#
# Needs:    Node 20.
# Expected: a consumer gets the numbers that the publisher sent. The client's types allow any number there, and AMQP's
#           format for these properties has fractions.
# Seen:     a price of 19.99 is sent as 19, a change of -0.5 as 0, and 0 as null, without an error. So consumers in any
#           language get wrong values.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

# rhea, another AMQP package, reads the messages.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  rabbitmq-stream-js-client@1.0.0 rhea@3.0.5 >/dev/null
cat >main.js <<'JS'
const { once } = require('node:events')
const { createServer } = require('node:net')
const { connect } = require('rabbitmq-stream-js-client')
const { message } = require('rhea')

const int = (bytes, value) => Buffer.from(value.toString(16).padStart(2 * bytes, '0'), 'hex')
const string = (text) => Buffer.concat([int(2, text.length), Buffer.from(text)])
const frame = (command, ...parts) => {
  const body = Buffer.concat([int(2, command), int(2, 1), ...parts])
  return Buffer.concat([int(4, body.length), body])
}

// It stands in for RabbitMQ, with a stream that takes one message.
const broker = createServer((socket) => socket.on('data', (data) => {
  for (let size; data.length; data = data.subarray(4 + size)) {
    size = data.readUInt32BE()
    const command = data.readUInt16BE(4)
    const ok = int(2, 1)
    const host = [int(2, 0), string('127.0.0.1'), int(4, broker.address().port)]
    const answer = {
      1: [ok], // declare a publisher
      15: [int(4, 1), ...host, int(4, 1), string('orders'), ok, int(2, 0), int(4, 0)], // where the stream is
      17: [ok, int(4, 1), string('version'), string('4.0.0')],
      18: [ok, int(4, 1), string('PLAIN')],
      19: [ok], // log in
      21: [ok, int(4, 0)], // open
      27: [ok, int(4, 0)] // versions of the commands
    }[command]
    if (answer) socket.write(frame(0x8000 + command, data.subarray(8, 12), ...answer))
    if (command === 19) socket.write(frame(20, int(4, 2 ** 20), int(4, 60)))
    if (command === 2) { // publish
      console.log(JSON.stringify(message.decode(data.subarray(25, 4 + size)).application_properties))
      process.exit()
    }
  }
}))

async function main () {
  await once(broker.listen(0, '127.0.0.1'), 'listening')
  const { port } = broker.address()
  const client = await connect({ hostname: '127.0.0.1', port, username: 'test', password: 'test', vhost: '/' })
  const publisher = await client.declarePublisher({ stream: 'orders' })
  const applicationProperties = { items: 3, price: 19.99, change: -0.5, retries: 0 }
  await publisher.send(Buffer.from('order'), { applicationProperties })
  await publisher.flush()
}
main()
JS
seen=$(node main.js)
want='{"items":3,"price":19,"change":0,"retries":null}'

printf 'expected:\n{"items":3,"price":19.99,"change":-0.5,"retries":0}\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
