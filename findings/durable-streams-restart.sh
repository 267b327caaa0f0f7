#!/usr/bin/env bash
# @durable-streams/client 0.2.7 (npm) loses the first events of a producer that restarts.
#
# Needs:    Node 20.
# Expected: the producer writes each event exactly once. After a restart it begins a new epoch, so that the server knows
#           that its events are new. The guide says that the option autoClaim takes care of that.
# Seen:     it begins with the first epoch again, and counts its batches of events from 0. The server has seen these
#           numbers, takes the events for repeated ones, and drops them. The producer reports success. So a process
#           loses as many batches as the one before it has written.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @durable-streams/client@0.2.7 @durable-streams/server@0.3.7 >/dev/null
cat >main.mjs <<'JS'
import { DurableStream, IdempotentProducer } from '@durable-streams/client'
import { DurableStreamTestServer } from '@durable-streams/server'

const server = new DurableStreamTestServer({ port: 0 })
const url = `${await server.start()}/orders`
const stream = await DurableStream.create({ url, contentType: 'application/json' })

let order = 100
async function run (events) { // As a new process does.
  const producer = new IdempotentProducer(stream, 'shop', { autoClaim: true, onError: console.log })
  for (let i = 0; i < events; i++) {
    producer.append(JSON.stringify(++order))
    await producer.flush()
    console.log(`written: ${order}`)
  }
  await producer.detach()
}

await run(3)
console.log('the producer restarts')
await run(5)
const response = await stream.stream({ live: false })
console.log(`the stream has: ${(await response.json()).join(' ')}`)
process.exit()
JS
seen=$(node main.mjs)
want='written: 101
written: 102
written: 103
the producer restarts
written: 104
written: 105
written: 106
written: 107
written: 108
the stream has: 101 102 103 107 108'

printf 'expected: the stream has all that is written\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
