#!/usr/bin/env bash
# The monitor of redis-streams 0.3.0 (Python) loses the messages that it has just recovered from a dead worker.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: the monitor gives a dead worker's batch to a healthy one. The messages stay pending until a worker
#           acknowledges them, however often the monitor runs.
# Seen:     the healthy worker now has its own batch and the recovered one. That is more than batch_size, so the next
#           pass considers it unhealthy too. That pass moves only messages that have been idle for min_wait_time_ms,
#           which the first move has reset. It then deletes the worker from the group, along with the remaining
#           messages, and logs them as lost. This needs two passes within min_wait_time_ms, which is 1 s by default.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile redis-streams==0.3.0 redis==8.2.1 \
  typing-extensions==4.16.0
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) \
  usr/bin/redis-server --port 0 --unixsocket redis.sock --save '' >log 2>&1 &
until grep -qi 'ready to accept' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import logging, sys, time
from redis import Redis
from redis_streams.consumer import Consumer
from redis_streams.monitor import Monitor

logging.basicConfig(stream=sys.stdout, level=logging.ERROR, format="log: %(message)s")
redis = Redis(unix_socket_path="redis.sock", decode_responses=True)
group = {"redis_conn": redis, "stream": "orders", "consumer_group": "billing", "batch_size": 2}
a, b, c = (Consumer(**group, consumer_id=name, max_wait_time_ms=200, poll_time_ms=50) for name in "abc")
monitor = Monitor(**group, idle_time_ms_warning_threshold=4000)

def check():
    monitor.collect_monitoring_data(auto_cleanup=True)
    pending = ", ".join(f"{w['name']} {w['pending']}" for w in redis.xinfo_consumers("orders", "billing"))
    print(f"the monitor has run; pending: {pending}")

# a receives orders 1 and 2, and dies.
for order in range(1, 7):
    redis.xadd("orders", {"order": order})
a.get_items()
time.sleep(3)

# b and c are working on their own batches when the monitor notices, and when it runs again.
batches = {b: b.get_items(), c: c.get_items()}
time.sleep(1.2)
check()
check()

# Both go on until they receive nothing more.
billed = set()
for worker, batch in batches.items():
    while batch:
        for message in batch:
            billed.add(int(message.content["order"]))
            worker.remove_item_from_consumer_group(message.msgid)
        batch = worker.get_items()
print(f"billed: {sorted(billed)}; pending: {redis.xpending('orders', 'billing')['pending']}")
PY
seen=$(venv/bin/python main.py)
want='the monitor has run; pending: b 2, c 4
log: 2 messages lost
the monitor has run; pending: b 4
billed: [3, 4, 5, 6]; pending: 0'

printf 'expected: orders 1 to 6 are billed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
