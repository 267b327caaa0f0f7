#!/usr/bin/env bash
# zongji 0.5.1 (npm, change data capture for MySQL and MariaDB) loses rows when it restarts during a large insert.
#
# Needs:    Debian 12, Node 20.
# Expected: a consumer saves the file name and position that the package reports, starts there again, and receives each
#           row once. The README has these values for that purpose.
# Seen:     the server splits a large statement into many events, and describes the table only before the first. If a
#           consumer starts between them, the package drops the statement's other events without an error. Here it
#           restarts during an import of 500 orders, and misses 346 of them.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . zongji@0.5.1 >/dev/null
{
  apt-get download mariadb-server-core libaio1 libnuma1 liburing2
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { mkdirSync } = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const mysql = require('mysql')
const ZongJi = require('zongji')

const login = { user: 'root', socketPath: `${__dirname}/data/socket` }
const query = async (sql) => {
  const connection = mysql.createConnection(login)
  return promisify(connection.query).call(connection, sql).finally(() => connection.destroy())
}

async function main () {
  mkdirSync('data')
  const server = spawn('usr/sbin/mariadbd', [
    '--no-defaults', '--user=root', `--datadir=${__dirname}/data`, `--socket=${login.socketPath}`, '--skip-networking',
    '--skip-grant-tables', `--lc-messages-dir=${__dirname}/usr/share/mysql`, '--server-id=1', '--log-bin=binlog',
    '--binlog-format=ROW'
  ], { stdio: 'ignore', env: { LD_LIBRARY_PATH: process.env.LIBRARIES } })
  process.on('exit', () => server.kill('SIGKILL'))
  while (!await query('SELECT 1').catch(() => {})) await sleep(100)
  await query('CREATE DATABASE shop')
  await query('CREATE TABLE shop.orders (id INT PRIMARY KEY, address VARCHAR(200))')

  const received = []
  const consume = async (start, handle) => {
    const consumer = new ZongJi(login)
    consumer.on('binlog', (event) => {
      if (event.getTypeName() === 'WriteRows') handle(event.rows.map((row) => row.id), consumer)
    })
    consumer.start({ ...start, serverId: 2, includeEvents: ['rotate', 'tablemap', 'writerows'] })
    await once(consumer, 'ready')
  }

  let saved
  await consume({ startAtEnd: true }, (ids, consumer) => {
    if (saved) return // It has stopped.
    received.push(...ids)
    if (received.length < 100) return
    saved = consumer.get(['filename', 'position'])
    consumer.stop()
  })
  const orders = Array.from({ length: 500 }, (_, i) => `(${i + 1}, '${'x'.repeat(100)}')`)
  await query(`INSERT INTO shop.orders VALUES ${orders}`)
  while (!saved) await sleep(100)
  console.log(`before the restart: ${received.length} orders received`)

  await consume(saved, (ids) => received.push(...ids))
  await query("INSERT INTO shop.orders VALUES (501, 'x')")
  while (!received.includes(501)) await sleep(100)
  console.log(`after the restart, up to order 501: ${received.length} orders received`)
  process.exit()
}
main()
JS
LIBRARIES=$(printf '%s:' "$dir"/{,usr/}lib/*-linux-gnu)
export LIBRARIES
seen=$(node main.js)
want='before the restart: 154 orders received
after the restart, up to order 501: 155 orders received'

printf 'expected: all 501 orders are received\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
