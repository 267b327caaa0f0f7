#!/usr/bin/env bash
# dramatiq 2.2.1 (Python) loses the messages that a worker has prefetched from its StubBroker when the worker stops.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: as with the RedisBroker, a graceful stop requeues them, and the next worker runs them.
# Seen:     the stub's consumer inherits a requeue that does nothing. Of three jobs, the second never runs, and it is
#           not among the dead letters.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile dramatiq==2.2.1 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import logging, time
import dramatiq, redis
from dramatiq.brokers.redis import RedisBroker
from dramatiq.brokers.stub import StubBroker

logging.disable(logging.WARNING)  # A second worker on one broker logs a warning about its middleware.

def wait(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)

for broker in RedisBroker(client=redis.Redis(unix_socket_path="redis.socket", protocol=2)), StubBroker():
    first, second = (dramatiq.Worker(broker, worker_threads=1, worker_timeout=100) for _ in range(2))
    started = []

    @dramatiq.actor(broker=broker)
    def invoice(number):
        started.append(number)
        if number == 1:  # This job is still running when the stop begins.
            wait(lambda: first.workers and not first.workers[0].running)

    # A worker stops gracefully while it runs job 1 and has prefetched job 2.
    invoice.send(1)
    invoice.send(2)
    first.start()
    wait(lambda: started and first.work_queue.qsize() == 1)
    first.stop()

    # Its successor works through the queue, which ends with job 3.
    invoice.send(3)
    second.start()
    wait(lambda: 3 in started)
    time.sleep(2)
    second.stop()
    print(f"{type(broker).__name__}: jobs that ran: {sorted(started)}")

print(f"StubBroker: queued: {broker.queues['default'].qsize()}, dead letters: {len(broker.dead_letters)}")
PY
seen=$(venv/bin/python main.py)
want='RedisBroker: jobs that ran: [1, 2, 3]
StubBroker: jobs that ran: [1, 3]
StubBroker: queued: 0, dead letters: 0'

printf 'expected: all three jobs run\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
