#!/usr/bin/env bash
# repid 2.1.4 (Python, job queue, here on Redis) stops recovering dead workers' jobs after a short outage of Redis.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: a worker with claim_interval reconnects, and recovers abandoned jobs as before, or its health check fails.
# Seen:     the loop that claims abandoned jobs catches Python's ConnectionError, but redis-py raises its own class of
#           that name. So the loop ends during the outage, and nothing restarts it. The worker still handles new jobs, and
#           its health check answers 200, so an orchestrator does not restart it either. A new worker recovers the job.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile repid==2.1.4 redis==7.1.0 packaging==26.4 typing-extensions==4.16.0
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH=${LD_LIBRARY_PATH%:}

cat >main.py <<'PY'
import asyncio, os, socket, subprocess, sys, urllib.request
from repid import Repid, Router
from repid.connections.redis import RedisServer
from repid.health_check_server import HealthCheckServerSettings

URL = f"unix://{os.getcwd()}/redis.socket"
sent = set()

async def connect(handler, claim_interval=0):
    server = RedisServer(URL, claim_interval=claim_interval, min_idle_ms=3000, block_ms=200)
    await server.connect()
    router = Router()
    router.actor(handler, name="invoice", channel="mail")

    app = Repid()
    app.servers.register_server("default", server, is_default=True)
    app.include_router(router)
    return app

async def enqueue(app, number):
    await app.send_message_json(channel="mail", payload={"number": number}, headers={"topic": "invoice"})

async def send(number: int):
    sent.add(number)

async def is_sent(number):
    for _ in range(100):
        if number in sent:
            return True
        await asyncio.sleep(0.1)
    return False

# The workers share the jobs, so this one adds jobs until it gets one. It prints the number and exits.
async def exit_during_job(first):
    async def exit_now(number: int):
        print(number, flush=True)
        os._exit(0)

    app = await connect(exit_now)
    worker = asyncio.create_task(app.run_worker())
    for number in range(first, first + 100):
        await asyncio.sleep(0.3)
        await enqueue(app, number)

async def abandon_job(first):
    other = await asyncio.create_subprocess_exec(sys.executable, "main.py", str(first), stdout=subprocess.PIPE)
    return int((await other.communicate())[0])

async def start_redis():
    redis = subprocess.Popen(["usr/bin/redis-server", "--port", "0", "--unixsocket", "redis.socket", "--save", "3600", "1"],
                             stdout=sys.stderr)
    while not os.path.exists("redis.socket"):
        assert redis.poll() is None
        await asyncio.sleep(0.1)
    await asyncio.sleep(1)
    return redis

async def main():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    redis = await start_redis()
    try:
        app = await connect(send, claim_interval=0.5)
        health = HealthCheckServerSettings(address="127.0.0.1", port=port)
        worker = asyncio.create_task(app.run_worker(health_check_server=health))
        print("before the outage, an abandoned job is recovered:", await is_sent(await abandon_job(100)))

        # Redis saves its data and restarts. Later, another worker exits during a job.
        redis.terminate()
        redis.wait()
        await asyncio.sleep(3)
        redis = await start_redis()
        abandoned = await abandon_job(200)
        print("after the outage, an abandoned job is recovered:", await is_sent(abandoned))

        await enqueue(app, 300)
        print("a new job is handled:", await is_sent(300))
        client = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        print("health check:", (await asyncio.to_thread(client.open, f"http://127.0.0.1:{port}/healthz")).status)

        fresh = asyncio.create_task((await connect(send, claim_interval=0.5)).run_worker())
        print("a new worker recovers the job:", await is_sent(abandoned), flush=True)
    finally:
        redis.terminate()
        redis.wait()
    os._exit(0)

asyncio.run(exit_during_job(int(sys.argv[1])) if sys.argv[1:] else main())
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='before the outage, an abandoned job is recovered: True
after the outage, an abandoned job is recovered: False
a new job is handled: True
health check: 200
a new worker recovers the job: True'

printf 'expected: both abandoned jobs are recovered, or the health check fails\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
