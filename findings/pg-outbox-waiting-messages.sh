#!/usr/bin/env bash
# pg-transactional-outbox 0.5.7 (npm, sends messages that are stored in PostgreSQL) loses messages that wait in line.
#
# Needs:    Debian 12, Node 20.
# Expected: each message is sent at least once, as the README promises. If one fails, it is tried again.
# Seen:     after 30 s without news, PostgreSQL asks the listener how far it is. If a message is in work then, the
#           listener answers when that is done, and counts all that wait behind it as sent. So if the next one fails or
#           the process stops, none of them is ever tried again. A short outage of the broker is enough.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . pg-transactional-outbox@0.5.7 >/dev/null
cat >main.js <<'JS'
const { randomUUID } = require('node:crypto')
const { setTimeout: sleep } = require('node:timers/promises')
const { Pool } = require('pg')
const outbox = require('pg-transactional-outbox')

async function main () {
  const dbListenerConfig = { host: `${__dirname}/data`, user: 'postgres', database: 'postgres' }
  const pool = new Pool(dbListenerConfig)

  const names = { schema: 'public', table: 'outbox', publication: 'outbox', listenerRole: 'postgres' }
  await pool.query(outbox.DatabaseSetup.dropAndCreateTable({ ...names, outboxOrInbox: 'outbox' }))
  await pool.query(outbox.DatabaseSetup.setupReplicationCore(names))
  await pool.query("SELECT pg_create_logical_replication_slot('outbox', 'pgoutput')")
  const settings = {
    dbSchema: 'public',
    dbTable: 'outbox',
    dbPublication: 'outbox',
    dbReplicationSlot: 'outbox',
    messageProcessingTimeoutInMs: 60000
  }
  const config = { outboxOrInbox: 'outbox', dbListenerConfig, settings }
  const logger = outbox.getDisabledLogger()

  let brokerFails = true
  const handle = async ({ aggregateId }) => {
    if (aggregateId === 'order-1') await sleep(12000) // The broker is slow, then it fails once.
    if (aggregateId === 'order-2' && brokerFails) {
      brokerFails = false
      console.log(`${aggregateId} fails`)
      throw new Error('the broker is away')
    }
    console.log(`${aggregateId} sent`)
  }
  const concurrencyStrategy = outbox.createReplicationMutexConcurrencyController() // One message at a time.
  const [stop] = outbox.initializeReplicationMessageListener(config, { handle }, logger, { concurrencyStrategy })

  const store = outbox.initializeMessageStorage(config, logger)
  const order = async (aggregateId) => {
    const client = await pool.connect()
    const event = { aggregateType: 'order', aggregateId, messageType: 'placed', payload: {} }
    await store({ ...event, id: randomUUID(), createdAt: new Date().toISOString() }, client)
    client.release()
  }
  await sleep(24000) // PostgreSQL asks during order-1.
  for (const id of ['order-1', 'order-2', 'order-3']) await order(id)
  await sleep(20000)
  await order('order-4')
  await sleep(3000)
  await stop()
  await pool.end()
  process.exit()
}
main()
JS
start_postgres
seen=$(node main.js)
want='order-1 sent
order-2 fails
order-4 sent'

printf 'expected: order-2 is sent after it has failed, and order-3 is sent too\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
