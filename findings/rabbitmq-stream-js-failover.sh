#!/usr/bin/env bash
# rabbitmq-stream-js-client 1.0.0 (npm) does not go on where the last consumer of a super stream's partition stopped.
#
# Needs:    Node 20.
# Expected: when one consumer of a group leaves, the next one goes on after the offset that was stored. The docs of
#           RabbitMQ's Java client describe it so, and there it is the default.
# Seen:     the next consumer never asks for the stored offset. It starts where it was declared to: by default at the
#           first message, and with Offset.next() after all that waited. So with each deployment or crash, all messages
#           are handled again, or some by nobody. declareSuperStreamConsumer has no option for it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . rabbitmq-stream-js-client@1.0.0 >/dev/null
cat >main.js <<'JS'
const { once } = require('node:events')
const { createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const { connect, Offset } = require('rabbitmq-stream-js-client')

const int = (bytes, value) => Buffer.from(value.toString(16).padStart(2 * bytes, '0'), 'hex')
const string = (text) => Buffer.concat([int(2, text.length), Buffer.from(text)])
const sized = (...parts) => Buffer.concat([int(4, Buffer.concat(parts).length), ...parts])
const frame = (command, ...parts) => sized(int(2, command), int(2, 1), ...parts)
const chunk = (offset, text) => {
  const entry = sized(Buffer.from([0, 0x53, 0x75, 0xa0, text.length]), Buffer.from(text))
  return Buffer.concat([
    int(1, 0x50), int(1, 0), int(2, 1), int(4, 1), int(8, 0), int(8, 1), int(8, offset), int(4, 0),
    int(4, entry.length), int(4, 0), int(4, 0), entry
  ])
}

// It stands in for RabbitMQ, with a super stream of one partition, and consumers of one group.
let messages, consumers, stored
const activate = () => consumers[0]?.socket.write(frame(26, int(4, 1), consumers[0].id, int(1, 1)))
const deliver = (consumer) => {
  if (consumer !== consumers[0] || !consumer.credit || !(consumer.next < messages.length)) return
  consumer.credit--
  consumer.socket.write(frame(8, consumer.id, chunk(consumer.next, messages[consumer.next++])))
}
const broker = createServer((socket) => {
  const leave = () => {
    const wasActive = consumers[0]?.socket === socket
    consumers = consumers.filter((consumer) => consumer.socket !== socket)
    if (wasActive) activate()
  }
  socket.on('close', leave)
  socket.on('data', (data) => {
    for (let size; data.length; data = data.subarray(4 + size)) {
      size = data.readUInt32BE()
      const command = data.readUInt16BE(4) & 0x7fff
      const consumer = consumers.find((consumer) => consumer.socket === socket)
      const ok = int(2, 1)
      const host = [int(2, 0), string('127.0.0.1'), int(4, broker.address().port)]
      const answer = {
        7: [ok], // subscribe
        11: [int(2, stored === undefined ? 19 : 1), int(8, stored ?? 0)], // the stored offset
        12: [ok], // unsubscribe
        15: [int(4, 1), ...host, int(4, 1), string('orders-0'), ok, int(2, 0), int(4, 0)], // where the stream is
        17: [ok, int(4, 1), string('version'), string('4.0.0')],
        18: [ok, int(4, 1), string('PLAIN')],
        19: [ok], // log in
        21: [ok, int(4, 0)], // open
        22: [ok], // close
        25: [ok, int(4, 1), string('orders-0')], // the partitions
        27: [ok, int(4, 0)] // versions of the commands
      }[command]
      if (answer) socket.write(frame(0x8000 + command, data.subarray(8, 12), ...answer))
      if (command === 19) socket.write(frame(20, int(4, 2 ** 20), int(4, 60)))
      if (command === 7) {
        consumers.push({ socket, id: data.subarray(12, 13), credit: 1 })
        if (consumers.length === 1) activate()
      }
      if (command === 9) consumer.credit++
      if (command === 10) stored = Number(data.readBigUInt64BE(size - 4))
      if (command === 12) leave()
      if (command === 26) { // The consumer says where it starts.
        const type = data.readUInt16BE(14)
        consumer.next = { 1: 0, 3: messages.length, 4: type === 4 && Number(data.readBigUInt64BE(16)) }[type]
      }
      if (command === 9 || command === 26) deliver(consumer)
    }
  })
})

const until = async (isDone) => {
  while (!isDone()) await sleep(10)
}

async function main () {
  await once(broker.listen(0, '127.0.0.1'), 'listening')
  const { port } = broker.address()
  for (const offset of [Offset.first(), Offset.next()]) {
    [messages, consumers, stored] = [[], [], undefined]
    const start = async (handled) => {
      const client = await connect({ hostname: '127.0.0.1', port, username: 'test', password: 'test', vhost: '/' })
      const options = { superStream: 'orders', consumerRef: 'billing', offset }
      await client.declareSuperStreamConsumer(options, async (message, consumer) => {
        handled.push(String(message.content))
        await consumer.storeOffset(message.offset)
      })
      return client
    }
    const publish = (...texts) => {
      messages.push(...texts)
      deliver(consumers[0])
    }

    const [first, second] = [[], []]
    const workers = [await start(first), await start(second)]
    await until(() => consumers[0].next !== undefined)
    publish('a', 'b', 'c')
    await until(() => stored === 2)
    messages.push('d') // It arrives while worker-1 stops.
    await workers[0].close()
    await until(() => consumers.length === 1 && consumers[0].next !== undefined)
    publish('e')
    await until(() => second.includes('e'))
    await workers[1].close()
    console.log(`${offset.type}: worker-1 handles ${first.join(', ')}; then worker-2 handles ${second.join(', ')}`)
  }
  process.exit()
}
main()
JS
seen=$(node main.js)
want='first: worker-1 handles a, b, c; then worker-2 handles a, b, c, d, e
next: worker-1 handles a, b, c; then worker-2 handles e'

printf 'expected: both times, worker-2 handles d, e\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
