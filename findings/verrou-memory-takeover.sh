#!/usr/bin/env bash
# @verrou/core 0.5.2 (npm, locks) keeps the former owner of an expired lock in its memory store after a takeover.
#
# Needs:    Debian 12, Node 20.
# Expected: as with its Redis store, once Bob has acquired Alice's expired lock, only Bob can extend or release it.
# Seen:     in memory, only Alice can. Her late release frees Bob's lock, and Carol acquires it before Bob's TTL elapses.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm init --yes >/dev/null
npm install --silent --ignore-scripts @verrou/core@0.5.2 ioredis@5.11.1
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.mjs <<'JS'
import { setTimeout as sleep } from "node:timers/promises";
import { LockFactory, E_LOCK_NOT_OWNED } from "@verrou/core";
import { MemoryStore } from "@verrou/core/drivers/memory";
import { RedisStore } from "@verrou/core/drivers/redis";
import Redis from "ioredis";

async function outcome(call) {
  try {
    await call;
    return "succeeds";
  } catch (error) {
    if (error instanceof E_LOCK_NOT_OWNED) return "is rejected";
    throw error;
  }
}

const connection = new Redis({ path: "redis.socket" });
for (const [name, store] of [["Redis", new RedisStore({ connection })], ["memory", new MemoryStore()]]) {
  const locks = new LockFactory(store);
  for (const first of ["Alice", "Bob"]) {
    const key = `report-${first}`;
    const alice = locks.createLock(key, "100ms");
    const bob = locks.createLock(key, "10m");
    const carol = locks.createLock(key, "10m");

    // Alice works for longer than her TTL, and Bob takes over.
    if (!(await alice.acquireImmediately())) throw new Error("Alice did not acquire the free lock");
    await sleep(300);
    if (!(await bob.acquireImmediately())) throw new Error("Bob did not acquire the expired lock");

    // One of them extends the lock and finishes. Then Carol tries to acquire it.
    const lock = first === "Alice" ? alice : bob;
    const extension = await outcome(lock.extend("10m"));
    const release = await outcome(lock.release());
    const acquired = await carol.acquireImmediately();
    console.log(`${name}: ${first}'s extension ${extension}, the release ${release}, Carol acquires: ${acquired}`);
  }
}
connection.disconnect();
JS
seen=$(node main.mjs)
want="Redis: Alice's extension is rejected, the release is rejected, Carol acquires: false
Redis: Bob's extension succeeds, the release succeeds, Carol acquires: true
memory: Alice's extension succeeds, the release succeeds, Carol acquires: true
memory: Bob's extension is rejected, the release is rejected, Carol acquires: false"

printf 'expected: after his takeover, only Bob can extend or release the lock\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
