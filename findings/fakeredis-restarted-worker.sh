#!/usr/bin/env bash
# fakeredis 2.42.0 (Python) lets a worker claim a job that its restarted owner has just read again.
#
# Needs:    Debian 12, Python 3 with venv.
# Expected: as in Redis, XREADGROUP with ID 0 resets the idle time of the pending entries that it delivers again, so
#           XAUTOCLAIM leaves them with their owner.
# Seen:     fakeredis counts the delivery, but keeps the time of the first one. Both workers then run the job.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile fakeredis==2.42.0 redis==8.2.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.py <<'PY'
import time
import fakeredis, redis

servers = {
    "Redis": redis.Redis(unix_socket_path="redis.socket", protocol=2, decode_responses=True),
    "fakeredis": fakeredis.FakeRedis(version=7, protocol=2, decode_responses=True),
}
for name, r in servers.items():
    # Worker a reads a job, and is then down for longer than the timeout of three seconds.
    r.xgroup_create("jobs", "workers", id="0", mkstream=True)
    r.xadd("jobs", {"name": "invoice"})
    r.xreadgroup("workers", "a", {"jobs": ">"})
    time.sleep(4)

    # It restarts and resumes its pending jobs. Immediately afterwards, b looks for abandoned ones.
    resumed = r.xreadgroup("workers", "a", {"jobs": "0"})[0][1]
    claimed = r.xautoclaim("jobs", "workers", "b", min_idle_time=3000)[1]
    print(f"{name}: a resumes {[job['name'] for _, job in resumed]}, b claims {[job['name'] for _, job in claimed]}")
PY
seen=$(venv/bin/python main.py)
want="Redis: a resumes ['invoice'], b claims []
fakeredis: a resumes ['invoice'], b claims ['invoice']"

printf 'expected: b claims nothing\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
