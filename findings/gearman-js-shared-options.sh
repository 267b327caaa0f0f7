#!/usr/bin/env bash
# gearman 2.1.0 (npm, client of the job server Gearman) runs one of three jobs if they share their options.
#
# Needs:    Debian 12, Node 20.
# Expected: three orders, three jobs. Each one is submitted with the same options, for a background job.
# Seen:     only the first order is shipped, and there is no error. The client stores the first job's random id in the
#           options that it was given, and finds it there for the next job. Gearman takes jobs with the same id for one,
#           and keeps the first. It confirms all three.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . gearman@2.1.0 >/dev/null
{
  apt-get download gearman-job-server=1.1.20+ds-1 libevent-2.1-7 libevent-pthreads-2.1-7 libhashkit2 libhiredis0.14 \
    libmariadb3 libmemcached11
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { connect, createServer } = require('node:net')
const { setTimeout: sleep } = require('node:timers/promises')
const gearman = require('gearman')

async function freePort () {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

async function main () {
  const port = await freePort()
  const env = { ...process.env, LD_LIBRARY_PATH: 'usr/lib/x86_64-linux-gnu' }
  const server = spawn('usr/sbin/gearmand', ['--listen', '127.0.0.1', '--port', port, '--log-file', 'stderr'], { env })
  process.on('exit', () => server.kill())
  while (await once(connect(port, '127.0.0.1'), 'connect').catch(() => 'refused') === 'refused') await sleep(100)

  const shop = gearman('127.0.0.1', port)
  await new Promise((resolve) => shop.connect(resolve))
  const options = { background: true }
  for (const order of ['order 1', 'order 2', 'order 3']) {
    const confirmed = new Promise((resolve) => shop.on('JOB_CREATED', resolve))
    shop.submitJob('ship', order, options)
    await confirmed
    console.log(`${order} submitted`)
  }

  const worker = gearman('127.0.0.1', port)
  await new Promise((resolve) => worker.connect(resolve))
  worker.on('JOB_ASSIGN', ({ handle, payload }) => {
    console.log(`${payload} shipped`)
    worker.sendWorkComplete(handle, '')
    worker.grabJob()
  })
  worker.on('NO_JOB', () => process.exit())
  worker.addFunction('ship')
  worker.grabJob()
}
main()
JS
seen=$(node main.js)
want='order 1 submitted
order 2 submitted
order 3 submitted
order 1 shipped'

printf 'expected: three orders shipped\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
