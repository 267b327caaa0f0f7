#!/usr/bin/env bash
# @event-driven-io/emmett-postgresql 0.42.0 (npm, events on PostgreSQL) loses an event if one of its handlers fails.
#
# Needs:    Debian 12, Node 20.
# Expected: a consumer has a handler that sends invoices. If it throws an error, the handler stops, as the documentation
#           says, and sends the invoice after a restart.
# Seen:     that is so only if the handler is alone. If the consumer has another handler, which succeeds, the first one
#           goes on with the next event, and logs nothing. The invoice is never sent, not even after a restart.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @event-driven-io/emmett-postgresql@0.42.0 @event-driven-io/emmett@0.42.0 @event-driven-io/pongo@0.16.11 \
  pg@8.23.1 >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { getPostgreSQLEventStore, postgreSQLEventStoreConsumer } from '@event-driven-io/emmett-postgresql'
import pg from 'pg'

const url = (database) => `postgresql://postgres@localhost/${database}?host=${process.argv[2]}`
const admin = new pg.Client(url('postgres'))
await admin.connect()

async function sell (database, otherHandlers) {
  await admin.query(`CREATE DATABASE ${database}`)
  const connectionString = url(database)
  const store = getPostgreSQLEventStore(connectionString)
  await store.schema.migrate()

  const sent = []
  let mailFails = true
  const start = () => {
    const consumer = postgreSQLEventStoreConsumer({ connectionString })
    consumer.reactor({
      processorId: 'invoices',
      eachMessage: ({ data }) => {
        if (data.order === 2 && mailFails) {
          mailFails = false
          throw new Error('the mail server is away')
        }
        sent.push(data.order)
      }
    })
    for (const processorId of otherHandlers) consumer.reactor({ processorId, eachMessage: () => {} })
    consumer.start()
    return consumer
  }

  const consumer = start()
  for (const order of [1, 2, 3]) {
    await store.appendToStream(`order-${order}`, [{ type: 'ordered', data: { order } }])
    await sleep(3000)
  }
  await consumer.close()
  start()
  await sleep(3000)
  return sent.join(', ')
}

console.log(`invoices sent by one handler: ${await sell('alone', [])}`)
console.log(`invoices sent beside another: ${await sell('together', ['statistics'])}`)
process.exit()
JS

start_postgres
seen=$(node main.mjs "$dir/data")
want='invoices sent by one handler: 1, 2, 3
invoices sent beside another: 1, 3'

printf 'expected: 1, 2, 3 in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
