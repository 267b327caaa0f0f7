#!/usr/bin/env bash
# taskiq 0.13.0 with taskiq-redis 1.2.4 (Python, task queue) logs retry delays that it does not wait for.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: SmartRetryMiddleware with a delay of 5 seconds and exponential backoff waits 5, 10, 20 and 40 seconds, so
#           five attempts outlast an outage of a minute.
# Seen:     without the optional schedule source, the delay is only a label on the message, and the Redis broker ignores
#           it. All attempts are used immediately. The logged delays are not exponential either: each is the previous one
#           times the number of the retry, so they grow as a factorial.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile taskiq==0.13.0 taskiq-redis==1.2.4 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, logging, os, re, time
from taskiq import SmartRetryMiddleware
from taskiq.receiver import Receiver
from taskiq_redis import RedisStreamBroker

retries = SmartRetryMiddleware(default_retry_count=5, default_delay=5, use_delay_exponent=True, max_delay_exponent=600)
broker = RedisStreamBroker(f"unix://{os.getcwd()}/redis.socket").with_middlewares(retries)
attempts, delays = [], []
gave_up = asyncio.Event()

class RetryLog(logging.Handler):
    def emit(self, record):
        delays.extend(re.findall(r"in (\d+)\.00 seconds", record.getMessage()))
        if record.levelno == logging.WARNING:
            gave_up.set()

logger = logging.getLogger("taskiq.smart_retry_middleware")
logger.setLevel(logging.INFO)
logger.addHandler(RetryLog())

@broker.task(task_name="invoice", retry_on_error=True)
async def invoice():
    attempts.append(time.monotonic())
    raise ConnectionError("the mail server is down")

async def main():
    await broker.startup()
    worker = asyncio.create_task(Receiver(broker, max_async_tasks=1, run_startup=False).listen(asyncio.Event()))
    await invoice.kiq()
    await asyncio.wait_for(gave_up.wait(), 200)

    print("logged delays:", *delays)
    print(f"attempts: {len(attempts)}, all within the first delay: {attempts[-1] - attempts[0] < 5}", flush=True)
    os._exit(0)

asyncio.run(main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='logged delays: 5 10 30 120
attempts: 5, all within the first delay: True'

printf 'expected: the worker waits 5, 10, 20 and 40 seconds between five attempts\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
