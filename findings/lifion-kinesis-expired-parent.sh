#!/usr/bin/env bash
# lifion-kinesis 1.3.3 (npm, consumer groups for Kinesis) never reads the children of a shard that has expired before
# the group finished it. Here kinesalite and dynalite stand in for Kinesis and DynamoDB. kinesalite keeps closed shards,
# so a proxy hides the parent, as Kinesis does after the retention period.
#
# Needs:    Node 20.
# Expected: a group that comes back after a long stop has lost the expired records, and reads the open shards.
# Seen:     it reads nothing, and logs no warning or error. The group's state still has the parent, and its children
#           wait until that is marked as depleted. Only a reader of the parent can mark it, and a shard that has left
#           the list gets no reader. A group that stopped before it saw the children is not affected.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  lifion-kinesis@1.3.3 aws-sdk@2.1693.0 kinesalite@3.3.3 dynalite@3.2.2 >/dev/null
export AWS_ACCESS_KEY_ID=none AWS_SECRET_ACCESS_KEY=none AWS_REGION=us-east-1
export AWS_SDK_JS_SUPPRESS_MAINTENANCE_MODE_MESSAGE=1

cat >worker.mjs <<'JS'
import Consumer from 'lifion-kinesis'

const report = (kind) => (text) => process.send({ kind, text: String(text) })
const logger = { debug: report('debug'), warn: report('problem'), error: report('problem') }
const consumer = new Consumer({
  ...JSON.parse(process.argv[2]), logger, initialPositionInStream: 'TRIM_HORIZON', leaseAcquisitionInterval: 1000
})
consumer.on('data', ({ records }) => records.forEach(({ data }) => report('record')(data)))
process.on('disconnect', () => process.exit())
await consumer.startConsumer()
JS
cat >main.mjs <<'JS'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import AWS from 'aws-sdk'
import dynalite from 'dynalite'
import kinesalite from 'kinesalite'

const parent = 'shardId-000000000000'
const expired = new Set() // The streams whose parent shard has expired.

const start = async (server) => {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `http://127.0.0.1:${server.address().port}`
}
const backend = await start(kinesalite())
const endpoint = await start(createServer(async (request, response) => {
  const input = await json(request)
  const reply = (status, body) => response.writeHead(status).end(JSON.stringify(body))
  const gone = expired.has(input.StreamName)
  if (gone && input.ShardId === parent) return reply(400, { __type: 'ResourceNotFoundException' })

  const { 'content-length': _, ...headers } = request.headers
  const answer = await fetch(backend, { method: 'POST', headers, body: JSON.stringify(input) })
  const output = JSON.parse(await answer.text() || '{}')
  if (gone && output.Shards) output.Shards = output.Shards.filter(({ ShardId }) => ShardId !== parent)
  reply(answer.status, output)
}))
const dynamoDb = { endpoint: await start(dynalite()) }
const kinesis = new AWS.Kinesis({ endpoint: backend })

function startWorker (options) {
  const messages = []
  const child = fork('worker.mjs', [JSON.stringify({ ...options, endpoint, dynamoDb })])
  child.on('message', (message) => messages.push(message))
  const texts = (wanted) => messages.filter(({ kind }) => kind === wanted).map(({ text }) => text)
  const stop = async () => { child.kill(); await once(child, 'exit') }
  const rounds = async (count) => {
    const started = () => texts('debug').filter((text) => text.startsWith('Attempting lease')).length
    for (const before = started(); started() <= before + count;) await sleep(100)
  }
  return { texts, stop, rounds }
}

async function scenario (StreamName, { seesChildren, expires }) {
  const options = { streamName: StreamName, consumerGroup: StreamName }
  const put = (Data) => kinesis.putRecord({ StreamName, PartitionKey: 'customer-9', Data }).promise()

  // The first worker is stuck in its first batch, so it does not finish the parent.
  const first = startWorker({ ...options, usePausedPolling: true })
  await first.rounds(1)
  await put('old')
  while (first.texts('record').length === 0) await sleep(100)

  if (!seesChildren) await first.stop()
  await kinesis.splitShard({ StreamName, ShardToSplit: parent, NewStartingHashKey: String(2n ** 127n) }).promise()
  while ((await kinesis.listShards({ StreamName }).promise()).Shards.length < 3) await sleep(100)
  if (seesChildren) await first.rounds(2).then(first.stop)

  // Its replacement runs for long enough to declare the first worker dead, which takes up to a minute.
  if (expires) expired.add(StreamName)
  const second = startWorker(options)
  await second.rounds(1)
  for (let i = 0; i < 5; i++) await put('new')
  await second.rounds(90).then(second.stop)

  const received = second.texts('record').filter((text) => text === 'new').length
  return `${received} of 5 new records, ${second.texts('problem').length} warnings or errors`
}

const [kept, early, late] = await Promise.all([
  scenario('kept', { seesChildren: true, expires: false }),
  scenario('early', { seesChildren: false, expires: true }),
  scenario('late', { seesChildren: true, expires: true })
])
console.log(`stopped after the split, parent still listed: ${kept}`)
console.log(`stopped before the split, parent expired: ${early}`)
console.log(`stopped after the split, parent expired: ${late}`)
process.exit()
JS
seen=$(timeout 300 node main.mjs)
want='stopped after the split, parent still listed: 5 of 5 new records, 0 warnings or errors
stopped before the split, parent expired: 5 of 5 new records, 0 warnings or errors
stopped after the split, parent expired: 0 of 5 new records, 0 warnings or errors'

printf 'expected: all 5 new records are received each time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
