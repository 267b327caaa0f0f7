#!/usr/bin/env bash
# consistent-hash 1.2.2 (npm) gives a worker that joins all the keys of another one, which then gets none.
#
# Needs:    Node 20.
# Expected: a new worker takes a share of the keys from each of the others, and all services find the same owners. The
#           documentation has the option 'uniform' for that: by default, workers get random places on the ring.
# Seen:     the fourth worker replaces the second, and the fifth replaces the fourth. The library places a worker that
#           joins later as if it were alone, which is exactly where another one is. A service that starts after that
#           places all of them evenly, so it finds other owners for most keys.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . consistent-hash@1.2.2 >/dev/null
cat >main.js <<'JS'
const ConsistentHash = require('consistent-hash')

const customers = Array.from({ length: 10000 }, (_, i) => `customer-${i}`)
const workers = ['worker-1', 'worker-2', 'worker-3', 'worker-4', 'worker-5']

function start (names) {
  const ring = new ConsistentHash({ distribution: 'uniform' })
  for (const name of names) ring.add(name)
  return ring
}

function report (event, ring) {
  const owners = customers.map((customer) => ring.get(customer))
  const keys = workers.map((worker) => owners.filter((owner) => owner === worker).length)
  console.log(`${event}: ${keys.join(', ')}`)
}

const ring = start(workers.slice(0, 3))
report('keys of each worker', ring)
ring.add('worker-4')
report('after worker-4 has joined', ring)
ring.add('worker-5')
report('after worker-5 has joined', ring)

const later = start(workers)
report('in a service that starts now', later)
const same = customers.filter((customer) => ring.get(customer) === later.get(customer))
console.log(`keys with the same worker in both services: ${same.length}`)
JS
seen=$(node main.js)
want='keys of each worker: 3318, 3293, 3389, 0, 0
after worker-4 has joined: 3318, 0, 3389, 3293, 0
after worker-5 has joined: 3318, 0, 3389, 0, 3293
in a service that starts now: 2000, 1959, 1995, 2047, 1999
keys with the same worker in both services: 2000'

printf 'expected: a fifth of the keys for each of five workers, and the same worker in both services\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
