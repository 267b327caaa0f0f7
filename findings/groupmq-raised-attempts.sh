#!/usr/bin/env bash
# groupmq 1.1.0 (npm) fails a job after three attempts, although its producer has raised the job's limit to six.
#
# Needs:    Debian 12, Node 20.
# Expected: a job's own maxAttempts overrides the default in both directions, unless the worker sets a limit.
# Seen:     a worker without the option takes its queue's default, which is 3, as a second limit. So raising a job's
#           limit has no effect until the workers are reconfigured too. Lowering it to 2 has none either, because the
#           job's own limit is checked one attempt late.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . groupmq@1.1.0 ioredis@5.11.1 >/dev/null
start_redis

cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Queue, Worker } from 'groupmq'
import Redis from 'ioredis'

for (const [jobLimit, workerLimit] of [[2], [6], [6, 6]]) {
  const redis = new Redis(process.env.REDIS_SOCKET)
  const queue = new Queue({ redis, namespace: `jobs-${jobLimit}-${workerLimit}`, keepFailed: 10 })
  await queue.add({ groupId: 'customer', data: {}, maxAttempts: jobLimit })

  let runs = 0
  const handler = async () => {
    runs++
    throw new Error('the payment provider is down')
  }
  new Worker({ queue, handler, maxAttempts: workerLimit, backoff: () => 0 }).run()

  // Wait for the final failure, and then for any further run.
  let failed
  for (let i = 0; i < 300 && !failed; i++) {
    await sleep(100)
    failed = (await queue.getFailed())[0]
  }
  await sleep(1000)

  const worker = workerLimit ? `allows ${workerLimit}` : 'has the default'
  console.log(`job allows ${jobLimit}, worker ${worker}: ${runs} runs, failed with ${failed.attempts} of ${failed.maxAttempts}`)
}
process.exit()
JS
seen=$(node main.mjs)
want='job allows 2, worker has the default: 3 runs, failed with 3 of 2
job allows 6, worker has the default: 3 runs, failed with 3 of 6
job allows 6, worker allows 6: 6 runs, failed with 6 of 6'

printf 'expected: each job gets the attempts that it was added with\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
