#!/usr/bin/env bash
# rabbitmq-stream-js-client 1.0.0 (npm) loses messages that were sent in batches, as all compressed messages are.
#
# Needs:    Node 20.
# Expected: a consumer receives each message with its offset, and can later resume there.
# Seen:     the broker delivers several batches together, and the client reads only the first. It also numbers that
#           batch's messages from 0, whatever their offsets are. So a consumer that resumes at offset 1000 takes them
#           for older messages and drops them too. No error tells it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . rabbitmq-stream-js-client@1.0.0 >/dev/null
cat >main.js <<'JS'
const { once } = require('node:events')
const { createServer } = require('node:net')
const { connect, Offset } = require('rabbitmq-stream-js-client')

const int = (bytes, value) => Buffer.from(value.toString(16).padStart(2 * bytes, '0'), 'hex')
const string = (text) => Buffer.concat([int(2, text.length), Buffer.from(text)])
const sized = (...parts) => Buffer.concat([int(4, Buffer.concat(parts).length), ...parts])
const frame = (command, ...parts) => sized(int(2, command), int(2, 1), ...parts)

const message = (text) => sized(Buffer.from([0, 0x53, 0x75, 0xa0, text.length]), Buffer.from(text))
const batch = (...texts) => {
  const messages = sized(...texts.map(message))
  return Buffer.concat([int(1, 0x80), int(2, texts.length), int(4, messages.length - 4), messages])
}
const chunk = (offset, messages, ...entries) => Buffer.concat([
  int(1, 0x50), int(1, 0), int(2, entries.length), int(4, messages), int(8, 0), int(8, 1), int(8, offset), int(4, 0),
  int(4, Buffer.concat(entries).length), int(4, 0), int(4, 0), ...entries
])

// It stands in for RabbitMQ, with a stream that starts at offset 1000: two batches, and a message without a batch.
let chunks, consumer
const broker = createServer((socket) => socket.on('data', (data) => {
  for (let size; data.length; data = data.subarray(4 + size)) {
    size = data.readUInt32BE()
    const command = data.readUInt16BE(4)
    const ok = int(2, 1)
    const host = [int(2, 0), string('127.0.0.1'), int(4, broker.address().port)]
    const answer = {
      7: [ok], // subscribe
      15: [int(4, 1), ...host, int(4, 1), string('orders'), ok, int(2, 0), int(4, 0)], // where the stream is
      17: [ok, int(4, 1), string('version'), string('4.0.0')],
      18: [ok, int(4, 1), string('PLAIN')],
      19: [ok], // log in
      21: [ok, int(4, 0)], // open
      27: [ok, int(4, 0)] // versions of the commands
    }[command]
    if (answer) socket.write(frame(0x8000 + command, data.subarray(8, 12), ...answer))
    if (command === 19) socket.write(frame(20, int(4, 2 ** 20), int(4, 60)))
    if (command === 7) {
      consumer = data.subarray(12, 13)
      chunks = [chunk(1000, 6, batch('a', 'b', 'c'), batch('d', 'e', 'f')), chunk(1006, 1, message('g'))]
    }
    const isReady = command === 7 || command === 9 // The client asks for each further chunk.
    if (isReady && chunks.length) socket.write(frame(8, consumer, chunks.shift()))
  }
}))

async function main () {
  await once(broker.listen(0, '127.0.0.1'), 'listening')
  const { port } = broker.address()
  const client = await connect({ hostname: '127.0.0.1', port, username: 'test', password: 'test', vhost: '/' })
  for (const offset of [Offset.first(), Offset.offset(1000n)]) {
    const received = []
    await new Promise((resolve) => client.declareConsumer({ stream: 'orders', offset }, (message) => {
      received.push(`${message.content} at ${message.offset}`)
      if (String(message.content) === 'g') resolve()
    }))
    console.log(`from ${offset.value ?? offset.type}: ${received.join(', ')}`)
  }
  process.exit()
}
main()
JS
seen=$(node main.js)
want='from first: a at 0, b at 1, c at 2, g at 1006
from 1000: g at 1006'

printf 'expected: a at 1000, b at 1001 and so on, up to g at 1006, both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
