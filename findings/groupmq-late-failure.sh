#!/usr/bin/env bash
# groupmq 1.1.0 (npm, FIFO job groups on Redis) repeats a completed job out of order when its former worker fails late.
#
# Needs:    Debian 12, Node 20.
# Expected: the failure of an attempt whose job another worker has since completed is ignored.
# Seen:     the failure requeues the completed job, if completed jobs are kept. It runs again after its successor in the
#           group, and overwrites the successor's result.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --silent --ignore-scripts --prefix . groupmq@1.1.0 ioredis@5.11.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.mjs <<'JS'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Queue, Worker } from 'groupmq'
import Redis from 'ioredis'

const redis = new Redis({ path: 'redis.socket' })
const queue = new Queue({ redis, namespace: 'jobs', jobTimeoutMs: 2000, keepCompleted: 10 })

// The first worker is suspended during a job. When it resumes, the job fails, and the worker shuts down.
if (process.send) {
  const worker = new Worker({ queue, backoff: () => 0, async handler() {
    await new Promise((sent) => process.send('started', sent))
    process.kill(process.pid, 'SIGSTOP')
    worker.close().then(() => process.exit(0))
    throw new Error('request timed out')
  } })
  await sleep(60_000)
}

await queue.add({ groupId: 'alice', data: 'old' })
await queue.add({ groupId: 'alice', data: 'new' })
const first = fork('main.mjs')
process.on('exit', () => first.kill('SIGKILL'))
await once(first, 'message')

// The job is recovered, and a second worker completes both jobs.
await sleep(3000)
await queue.checkStalledJobs(Date.now(), 0, 5)
const writes = []
new Worker({ queue, handler: async (job) => writes.push(job.data) })
while (await queue.getCompletedCount() < 2) await sleep(100)
console.log(`both jobs completed: ${writes.join(' ')}`)

first.kill('SIGCONT')
await once(first, 'exit')
await sleep(6000)
console.log(`after the late failure: ${writes.join(' ')}`)
process.exit(0)
JS
seen=$(timeout 120 node main.mjs 2>log.main) || { cat log.main >&2; exit 1; }
want='both jobs completed: old new
after the late failure: old new old'

printf 'expected: the second worker writes the old address, and then the new one\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
