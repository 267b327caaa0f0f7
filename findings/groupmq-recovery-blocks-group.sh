#!/usr/bin/env bash
# In groupmq 1.1.0 (npm, FIFO job groups on Redis), the recovery of a dead worker's job blocks the job's group.
#
# Needs:    Debian 12, Node 20.
# Expected: with default options, a dead worker's job is retried or fails, and its group continues, as in 1.0.0.
# Seen:     a worker that polls for jobs requeues the expired job, but leaves it in the group's list of active jobs,
#           which has no TTL. The check for stalled jobs would clear that list, but no longer finds the job. The group's
#           jobs stay waiting, even after a restart, while other groups run.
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
const open = (version) => new versions[version].Queue({ redis, namespace: version });

// A busy worker stays in its first job. Any other worker finishes each job immediately.
function work(version, mode) {
  const handler = async (job) => {
    if (mode === 'busy') {
      process.send('started');
      await sleep(600_000);
    }
    await redis.rpush(`finished:${version}`, job.data.id);
  };
  new versions[version].Worker({ queue: open(version), handler }).run();
  process.on('disconnect', () => process.exit());
}

async function kill(worker) {
  worker.kill('SIGKILL');
  await once(worker, 'exit');
}

async function scenario(version) {
  const queue = open(version);

  // A worker is killed during A. B belongs to the same group.
  await queue.add({ groupId: 'account', data: { id: 'A' } });
  const busy = fork('main.mjs', [version, 'busy']);
  await once(busy, 'message');
  await kill(busy);
  await queue.add({ groupId: 'account', data: { id: 'B' } });

  // Its replacement runs for the job timeout (30 s), the next check for stalled jobs (every 30 s), and 15 s more.
  const replacement = fork('main.mjs', [version]);
  await sleep(75_000);
  await kill(replacement);

  // Another worker starts, and a different group gets a job.
  await queue.add({ groupId: 'other-account', data: { id: 'C' } });
  const last = fork('main.mjs', [version]);
  await sleep(5000);
  await kill(last);

  // A is omitted, because a recovery may either retry it or fail it.
  const finished = (await redis.lrange(`finished:${version}`, 0, -1)).filter((id) => id !== 'A');
  const { waiting, active } = await queue.getJobCounts();
  return `${version}: finished ${finished.join(' ')}, waiting ${waiting}, active ${active}`;
}

if (process.argv[2]) {
  work(...process.argv.slice(2));
} else {
  console.log((await Promise.all(Object.keys(versions).map(scenario))).join('\n'));
  redis.disconnect();
}
JS
seen=$(node main.mjs 2>log.node) || { cat log.node >&2; exit 1; }
want='1.0.0: finished B C, waiting 0, active 0
1.1.0: finished C, waiting 2, active 0'

printf 'expected: both versions finish B\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
