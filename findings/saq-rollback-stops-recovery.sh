#!/usr/bin/env bash
# After saq (Python) is rolled back from 0.26.4 to 0.25.2, one interrupted job stops the recovery of later jobs.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: a job that a graceful shutdown has requeued runs after a rollback. At worst, that job alone fails.
# Seen:     a 0.26.4 worker adds its ID to each job that it starts. 0.25.2 moves the requeued job to the active list,
#           and then raises a TypeError for the unknown field. Each sweep of that list raises the same error. New jobs
#           run, but when a worker later dies, its job is not recovered, although only 0.25.2 has ever handled it.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile saq==0.25.2 redis==5.2.1 croniter==8.0.1
venv/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps --target new \
  saq==0.26.4 typing-extensions==4.16.0
start_redis

cat >main.py <<'PY'
import asyncio, os, sys
from redis.asyncio import Redis
from saq import Worker
from saq.queue.redis import RedisQueue

redis = Redis(unix_socket_path=os.environ["REDIS_SOCKET"])
queue = RedisQueue(redis, name="billing")

# A slow job is still running when its first attempt is interrupted.
async def bill(ctx, name, slow):
    await redis.rpush(f"started:{name}", 1)
    if slow and ctx["job"].attempts == 1:
        await asyncio.sleep(60)
    await redis.rpush("finished", name)

async def start_worker(log, upgraded=False):
    env = {**os.environ, "PYTHONPATH": "new" if upgraded else ""}
    return await asyncio.create_subprocess_exec(sys.executable, "main.py", "worker", env=env, stderr=log)

async def start_job(name, slow):
    await queue.enqueue("bill", name=name, slow=slow, retries=3, timeout=4)
    assert await redis.blpop(f"started:{name}", 30)

async def scenario(title, upgraded):
    await redis.flushall()
    log = open("workers.log", "w+")

    # A deploy gracefully stops the first worker, which requeues job A.
    worker = await start_worker(log, upgraded)
    await start_job("A", slow=True)
    worker.terminate()
    await worker.wait()

    # From here on, all workers run 0.25.2. The next one finishes job B, and is killed during job C.
    worker = await start_worker(log)
    await start_job("B", slow=False)
    await asyncio.sleep(1)
    await start_job("C", slow=True)
    worker.kill()
    await worker.wait()

    # Its replacement sweeps every second, until long after C's timeout.
    worker = await start_worker(log)
    await asyncio.sleep(20)
    worker.terminate()
    await worker.wait()

    finished = sorted(name.decode() for name in await redis.lrange("finished", 0, -1))
    log.seek(0)
    errors = sorted({line.strip() for line in log if line.startswith("TypeError")})
    print(f"{title}: finished {finished}, active {await queue.count('active')}", *errors, sep="\n  ")

async def main():
    await scenario("restart of 0.25.2", upgraded=False)
    await scenario("rollback from 0.26.4", upgraded=True)

asyncio.run(Worker(queue, [bill], timers={"sweep": 1}).start() if sys.argv[1:] else main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want="restart of 0.25.2: finished ['A', 'B', 'C'], active 0
rollback from 0.26.4: finished ['B'], active 2
  TypeError: Job.__init__() got an unexpected keyword argument 'worker_id'"

printf 'expected: C is recovered in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
