#!/usr/bin/env bash
# cloudevents 10.0.0 and kafkajs 2.2.4 (npm): an event that arrives from Kafka has a type that equals no type.
#
# Needs:    Node 20.
# Expected: Kafka.toEvent(message) turns the message that kafkajs passes to eachMessage into the event that was sent, or
#           says that it cannot.
# Seen:     kafkajs delivers headers as buffers. cloudevents takes them over as they are, without an error, also with
#           strict validation. So event.type is a buffer, and a switch over types ends in its default branch.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . cloudevents@10.0.0 kafkajs@2.2.4 >/dev/null

# kafkajs encodes the message as its producer does, and decodes it as its consumer does. That needs no broker.
cat >main.cjs <<'JS'
const { CloudEvent, Kafka } = require('cloudevents')
const Decoder = require('kafkajs/src/protocol/decoder')
const encodeRecord = require('kafkajs/src/protocol/recordBatch/record/v0')
const decodeRecord = require('kafkajs/src/protocol/recordBatch/record/v0/decoder')

const sent = new CloudEvent({ id: '1', source: '/shop', type: 'order.created', data: 'two coffees' })
const { key, value, headers } = Kafka.binary(sent)
const known = Object.fromEntries(Object.entries(headers).filter(([, text]) => text !== undefined))
const record = encodeRecord({ key, value, headers: known, timestampDelta: 0, offsetDelta: 0 })
const bytes = new Decoder(record.buffer).readVarIntBytes()
const message = decodeRecord(new Decoder(bytes), { firstOffset: '0', firstTimestamp: '0', magicByte: 2 })

console.log(`it is an event: ${Kafka.isEvent(message)}`)
const received = Kafka.toEvent(message)
console.log(`its type is order.created: ${received.type === 'order.created'}`)
console.log(`its type is a ${received.type.constructor.name}, and prints as ${received.type}`)
JS
seen=$(node main.cjs)
want='it is an event: true
its type is order.created: false
its type is a Buffer, and prints as order.created'

printf 'expected: the type of the event equals the one that was sent\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
