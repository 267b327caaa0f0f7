#!/usr/bin/env bash
# snowflake-id 1.1.0 (npm) gives the first two workers the same ids.
#
# Needs:    Node 20.
# Expected: different ids from workers with different machine ids. An id holds the time, 10 bits for the machine and a
#           sequence number, and pods of a StatefulSet are numbered from 0.
# Seen:     the library takes machine 0 for a missing option, and uses 1 instead. So the ids of worker 0 and worker 1
#           collide if they create them in the same millisecond. A consumer that skips known ids then loses events.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . snowflake-id@1.1.0 >/dev/null
cat >main.js <<'JS'
const { default: SnowflakeId } = require('snowflake-id')

const workers = [0, 1, 2].map((mid) => new SnowflakeId({ mid }))
const ids = workers.map(() => new Set())
for (let i = 0; i < 1000; i++) workers.forEach((worker, j) => ids[j].add(worker.generate()))

for (const [a, b] of [[0, 1], [0, 2], [1, 2]]) {
  const both = [...ids[a]].filter((id) => ids[b].has(id)).length
  console.log(`workers ${a} and ${b}: ${both > 0 ? 'some' : 'no'} ids in common`)
}
JS
seen=$(node main.js)
want='workers 0 and 1: some ids in common
workers 0 and 2: no ids in common
workers 1 and 2: no ids in common'

printf 'expected: no ids in common\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
