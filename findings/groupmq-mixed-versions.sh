#!/usr/bin/env bash
# Workers with groupmq 1.0.0 and 1.1.0 (npm, FIFO job groups on Redis) run two jobs of one group concurrently.
#
# Needs:    Debian 12, Node 20.
# Expected: a group's jobs run one at a time during a minor upgrade, and during its rollback.
# Seen:     1.0.0 marks a busy group with a lock key, and 1.1.0 with a list of active jobs. Each version takes the next
#           job of a group that the other is working on, and finishes it before its predecessor.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --silent --ignore-scripts --prefix . old@npm:groupmq@1.0.0 new@npm:groupmq@1.1.0 ioredis@5.11.1
start_redis

cat >main.mjs <<'JS'
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import Redis from 'ioredis';

const versions = { '1.0.0': await import('old'), '1.1.0': await import('new') };
const redis = new Redis(process.env.REDIS_SOCKET, { maxRetriesPerRequest: null });
const open = (version) => new versions[version].Queue({ redis, namespace: 'payments' });
const add = (version, id) => open(version).add({ groupId: 'account', data: { id } });
const finished = async () => (await redis.lrange('finished', 0, -1)).join(' ') || 'none';

// A busy worker stays in its first job. Any other worker finishes each job immediately.
function work(version, mode) {
  const handler = async (job) => {
    if (mode === 'busy') {
      process.send('started');
      await sleep(600_000);
    }
    await redis.rpush('finished', job.data.id);
  };
  const worker = new versions[version].Worker({ queue: open(version), handler });
  worker.run();
  process.on('SIGTERM', () => worker.close().then(() => process.exit()));
  process.on('disconnect', () => process.exit());
}

async function stop(worker, signal) {
  worker.kill(signal);
  await once(worker, 'exit');
}

async function startBusyWorker(version) {
  await redis.flushall();
  await add(version, 'A');
  const worker = fork('main.mjs', [version, 'busy']);
  await once(worker, 'message');
  return worker;
}

async function runWorker(version, seconds) {
  const worker = fork('main.mjs', [version]);
  await sleep(seconds * 1000);
  await stop(worker, 'SIGTERM');
}

// B is added while A, of the same group, is running. Then a second worker starts.
async function overlap(first, second) {
  const busy = await startBusyWorker(first);
  await add(first, 'B');
  await runWorker(second, 4);
  console.log(`A is running on ${first}, finished on ${second}: ${await finished()}`);
  await stop(busy, 'SIGKILL');
}

if (process.argv[2]) {
  work(...process.argv.slice(2));
} else {
  for (const first in versions) for (const second in versions) await overlap(first, second);
  redis.disconnect();
}
JS
seen=$(node main.mjs 2>log.node) || { cat log.node >&2; exit 1; }
want='A is running on 1.0.0, finished on 1.0.0: none
A is running on 1.0.0, finished on 1.1.0: B
A is running on 1.1.0, finished on 1.0.0: B
A is running on 1.1.0, finished on 1.1.0: none'

printf 'expected: B waits for A in all four cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
