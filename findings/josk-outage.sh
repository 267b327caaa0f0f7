#!/usr/bin/env bash
# josk 5.0.0 (npm, scheduler for several servers) runs no job any more after a short outage of Redis.
#
# Needs:    Debian 12, Node 20.
# Expected: the jobs go on when Redis is back. Redis has kept them, and its client connects again.
# Seen:     a failed request ends the loop that looks for due jobs, and nothing starts it again. So each server that
#           notices the outage runs no job until it restarts. Its health check, ping(), still reports that all is well.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . josk@5.0.0 redis@4.7.1 >/dev/null
{
  apt-get download redis-server redis-tools libjemalloc2 liblzf1
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.mjs <<'JS'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { JoSk, RedisAdapter } from 'josk'
import { createClient } from 'redis'

let server
function start () {
  server = spawn('usr/bin/redis-server', ['--port', 0, '--unixsocket', 'redis.socket', '--appendonly', 'yes'])
}
process.on('exit', () => server.kill('SIGKILL'))

start()
const client = createClient({ socket: { path: 'redis.socket' } })
client.on('error', () => {}) // It connects again.
await client.connect()
const scheduler = new JoSk({ adapter: new RedisAdapter({ client }), onError: () => {} })
let runs = 0
await scheduler.setInterval(async () => { runs++ }, 100, 'job')
await sleep(5000)
console.log(`before the outage, the job runs: ${runs > 0}`)

server.kill('SIGSTOP') // Redis does not answer for two seconds, and then restarts.
await sleep(2000)
server.kill('SIGKILL')
await once(server, 'exit')
start()
runs = 0
await sleep(10000)
console.log(`after it, the job runs: ${runs > 0}`)
console.log(`Redis has the job: ${await client.exists('josk:default:task:jobsetInterval') === 1}`)
console.log(`ping() returns: ${(await scheduler.ping()).status}`)
process.exit()
JS
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH
seen=$(node main.mjs)
want='before the outage, the job runs: true
after it, the job runs: false
Redis has the job: true
ping() returns: OK'

printf 'expected: the job runs after the outage, too\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
