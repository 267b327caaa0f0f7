#!/usr/bin/env bash
# ioredis-mock 8.13.1 (npm) reuses an entry ID once a stream has reached its MAXLEN.
#
# Needs:    Debian 12, Node 20.
# Expected: as in Redis, IDs keep growing when old entries are trimmed, so a reader can use the last one as a checkpoint.
# Seen:     the ID is the stream's length plus one, which stops growing at the cap. Later entries share that ID, and XADD
#           fails once the oldest entry has it too.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm init --yes >/dev/null
npm install --silent --ignore-scripts ioredis-mock@8.13.1 ioredis@5.11.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.mjs <<'JS'
import Redis from "ioredis";
import Mock from "ioredis-mock";

for (const [name, r] of [["Redis", new Redis({ path: "redis.socket" })], ["ioredis-mock", new Mock()]]) {
  const ids = [];
  let errors = 0;
  for (let order = 1; order <= 10; order++) {
    await r.xadd("orders", "MAXLEN", "3", "*", "order", `${order}`).then((id) => ids.push(id), () => errors++);
  }

  const kept = (await r.xrange("orders", "-", "+")).map(([, fields]) => fields[1]);
  console.log(`${name}: ${ids.length} added with ${new Set(ids).size} distinct IDs, ${errors} errors, orders kept: ${kept}`);
  r.disconnect();
}
JS
seen=$(node main.mjs)
want="Redis: 10 added with 10 distinct IDs, 0 errors, orders kept: 8,9,10
ioredis-mock: 6 added with 4 distinct IDs, 4 errors, orders kept: 4,5,6"

printf 'expected: ten orders get ten IDs, and the last three are kept\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
