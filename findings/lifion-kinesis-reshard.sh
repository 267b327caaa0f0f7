#!/usr/bin/env bash
# lifion-kinesis 1.3.3 (npm, consumer groups for Kinesis) loses the first records after a shard is split, if the group
# had read none from that shard.
#
# Needs:    Node 20.
# Expected: a running consumer receives every record that is written after its start, also across a split.
# Seen:     it reads the new shards from their start only if it has a checkpoint in the old one. Otherwise it begins at
#           the newest record, up to 20 s after the split, and never reads the records before that. So if you start the
#           consumers and split the shards just before a launch, you lose the launch's first events.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

# kinesalite and dynalite stand in for Kinesis and DynamoDB, on this machine.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  lifion-kinesis@1.3.3 aws-sdk@2.1693.0 kinesalite@3.3.3 dynalite@3.2.2 >/dev/null
export AWS_ACCESS_KEY_ID=none AWS_SECRET_ACCESS_KEY=none AWS_REGION=us-east-1
export AWS_SDK_JS_SUPPRESS_MAINTENANCE_MODE_MESSAGE=1
cat >main.mjs <<'JS'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import AWS from 'aws-sdk'
import dynalite from 'dynalite'
import kinesalite from 'kinesalite'
import Consumer from 'lifion-kinesis'

const start = async (server) => {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `http://127.0.0.1:${server.address().port}`
}
const endpoint = await start(kinesalite())
const dynamoDb = { endpoint: await start(dynalite()) }
const kinesis = new AWS.Kinesis({ endpoint })

async function receivedAfterSplit (streamName, readBefore) {
  const received = []
  const consumer = new Consumer({ streamName, consumerGroup: 'billing', endpoint, dynamoDb })
  consumer.on('data', ({ records }) => received.push(...records.map(({ data }) => String(data))))
  await consumer.startConsumer() // It also creates the stream, with one shard.

  const put = (data) => consumer.putRecord({ partitionKey: 'customer-9', data })
  const putUntilReceived = async (data) => {
    for (; !received.includes(data); await sleep(500)) await put(data)
  }
  if (readBefore) await putUntilReceived('before')

  const StreamName = streamName
  const shard = { ShardToSplit: 'shardId-000000000000', NewStartingHashKey: String(2n ** 127n) }
  await kinesis.splitShard({ StreamName, ...shard }).promise()
  while ((await kinesis.listShards({ StreamName }).promise()).Shards.length < 3) await sleep(100)
  for (const data of ['1', '2', '3', '4', '5']) await put(data)
  await putUntilReceived('later') // A shard is read in order, so a record that has not come by now never comes.
  return received.filter((data) => data >= '1' && data <= '5').length
}

const [used, unused] = await Promise.all([receivedAfterSplit('used', true), receivedAfterSplit('unused', false)])
console.log(`a record read before the split: ${used} of the first 5 after it received`)
console.log(`no record read before the split: ${unused} of the first 5 after it received`)
process.exit()
JS
seen=$(node main.mjs)
want='a record read before the split: 5 of the first 5 after it received
no record read before the split: 0 of the first 5 after it received'

printf 'expected: all 5 are received both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
