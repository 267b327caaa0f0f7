#!/usr/bin/env bash
# evtstore 12.0.1 (npm, event sourcing) can skip an event when two processes store events in PostgreSQL at once.
#
# Needs:    Debian 12, Node 20.
# Expected: a handler receives every event of its streams, and its bookmark makes sure of that.
# Seen:     an event gets its position when it is inserted, but a handler can read it only after the commit. If an event
#           with a higher position is committed first, the bookmark moves past the lower one, and the handler never
#           receives that. So an order is stored, but not shipped. This script delays a commit to show it every time.
#           Without that, one busy process lost up to 3 of 1000 orders.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . evtstore@12.0.1 pg@8.16.3 >/dev/null
cat >main.js <<'JS'
const { Pool } = require('pg')
const { createAggregate, createCommands, createDomain } = require('evtstore')
const { createProvider, migrate } = require('evtstore/provider/pg')

const tables = { events: 'events', bookmarks: 'bookmarks' }

// connect returns what one process of the application has: its commands, and its way to make handlers.
function connect (client) {
  const provider = createProvider({ client, ...tables })
  const orders = createAggregate({ stream: 'orders', create: () => ({}), fold: () => ({}) })
  const { domain, createHandler } = createDomain({ provider }, { orders })
  return { createHandler, ...createCommands(domain.orders, { place: async () => ({ type: 'placed' }) }) }
}

async function main () {
  const pool = new Pool({ host: `${__dirname}/data`, user: 'postgres' })
  await migrate({ client: pool, ...tables })

  let inserted, resume
  const paused = new Promise((resolve) => { inserted = resolve })
  const resumed = new Promise((resolve) => { resume = resolve })
  const slowPool = { // Its process pauses before it sends COMMIT.
    query: (...args) => pool.query(...args),
    connect: async () => {
      const connection = await pool.connect()
      const query = async (sql, values) => {
        if (sql === 'COMMIT') {
          inserted()
          await resumed
        }
        return connection.query(sql, values)
      }
      return { query, release: () => connection.release() }
    }
  }
  const worker = connect(pool)
  const shipped = []
  const shipping = worker.createHandler('shipping', ['orders'])
  shipping.handle('orders', 'placed', async (id) => { shipped.push(id) })

  const slow = connect(slowPool).place('order-1', {})
  await paused
  await worker.place('order-2', {})
  await shipping.runOnce() // It handles all new events.
  resume()
  await slow
  await worker.place('order-3', {})
  await shipping.runOnce()

  const { rows } = await pool.query('SELECT aggregate_id FROM events ORDER BY position')
  console.log(`stored:  ${rows.map((row) => row.aggregate_id).join(', ')}`)
  console.log(`handled: ${shipped.join(', ')}`)
  await pool.end()
  process.exit()
}
main()
JS
start_postgres
seen=$(node main.js)
want='stored:  order-1, order-2, order-3
handled: order-2, order-3'

printf 'expected: all stored events are handled\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
