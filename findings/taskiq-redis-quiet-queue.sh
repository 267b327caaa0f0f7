#!/usr/bin/env bash
# taskiq-redis 1.2.4 (Python, task broker on Redis streams) does not recover a dead worker's task while the queue is quiet.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a healthy worker claims a task that has not been acknowledged for idle_timeout.
# Seen:     RedisStreamBroker looks for such tasks only after it has read a new one. So the task waits, despite an idle
#           worker, until the next task is sent, and then runs after that one. With one task a day, it is a day late.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile taskiq-redis==1.2.4 taskiq==0.13.0 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, os, sys
from taskiq.api import run_receiver_task
from taskiq_redis import RedisStreamBroker

broker = RedisStreamBroker(f"unix://{os.getcwd()}/redis.socket", idle_timeout=1000)
is_first = sys.argv[1:] == ["first"]
done = []

@broker.task(task_name="report")
async def report(day):
    if is_first:
        os._exit(0)
    done.append(day)

async def main():
    await broker.startup()
    if is_first:
        await run_receiver_task(broker)

    # The first worker exits during Monday's report.
    await report.kiq("monday")
    first = await asyncio.create_subprocess_exec(sys.executable, "main.py", "first")
    await first.wait()

    # A healthy worker replaces it, and is idle for 15 times the timeout.
    worker = asyncio.create_task(run_receiver_task(broker))
    await asyncio.sleep(15)
    print(f"done while the queue is quiet: {done}")

    await report.kiq("tuesday")
    await asyncio.sleep(5)
    print(f"done after the next task: {done}", flush=True)
    os._exit(0)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py)
want="done while the queue is quiet: []
done after the next task: ['tuesday', 'monday']"

printf 'expected: the report for monday is done while the queue is quiet\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
