#!/usr/bin/env bash
# jackd 2.2.2 (npm, client of the job queue beanstalkd) returns two jobs as one.
#
# Needs:    Debian 12, Node 20.
# Expected: a program that asks for two jobs gets both, also if it is busy while they arrive.
# Seen:     the first job's data goes on with the second job, and the second call never returns. If two answers arrive
#           together, the client takes everything after the first line as the job's data, though that line says how
#           long it is. beanstalkd holds the second job back for a minute, as if somebody worked on it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . jackd@2.2.2 >/dev/null
{
  apt-get download beanstalkd=1.12-2+b1
} >log 2>&1 || { cat log >&2; exit 1; }
dpkg-deb -x beanstalkd_*.deb .

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const Jackd = require('jackd')

async function freePort () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

async function main () {
  const port = await freePort()
  const server = spawn('usr/bin/beanstalkd', ['-l', '127.0.0.1', '-p', port])
  process.on('exit', () => server.kill())
  await sleep(500)

  const client = await new Jackd().connect({ host: '127.0.0.1', port })
  await client.put('pay invoice 1')
  await client.put('pay invoice 2')
  for (const call of ['first', 'second']) {
    client.reserve().then(({ payload }) => console.log(`${call} call: ${JSON.stringify(payload.toString())}`))
  }
  setImmediate(() => { // The program is busy.
    const end = Date.now() + 500
    while (Date.now() < end);
  })
  await sleep(1500)
  process.exit()
}
main()
JS
seen=$(node main.js)
want='first call: "pay invoice 1\r\nRESERVED 2 13\r\npay invoice 2"'

printf 'expected: each call returns one job\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
