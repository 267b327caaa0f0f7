#!/usr/bin/env bash
# The Go module hashring (serialx/hashring, version of 2020-07-27) gives one of four workers most of the keys, and
# hashring 3.2.0 (npm) gives three of four keys to another worker.
#
# Needs:    Go 1.26, Node 20.
# Expected: each worker gets about a quarter of the keys, the same ones from both. The Go module says that it is a port
#           of Python's hash_ring, with libketama's algorithm. The npm package has an option to agree with hash_ring.
# Seen:     one worker gets 62% of the keys in Go, and another 7%. libketama puts each worker on the ring at 160 points,
#           and the Go module at one. So one worker is overloaded while the others idle, and if services in both
#           languages look up a key's owner, they mostly ask different workers.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . hashring@3.2.0 >/dev/null
cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/serialx/hashring"
)

func main() {
	ring := hashring.New([]string{"worker-1", "worker-2", "worker-3", "worker-4"})
	for i := range 10000 {
		owner, _ := ring.GetNode(fmt.Sprintf("customer-%d", i))
		fmt.Println(owner)
	}
}
GO
cat >main.js <<'JS'
const { readFileSync } = require('node:fs')
const HashRing = require('hashring')

const workers = ['worker-1', 'worker-2', 'worker-3', 'worker-4']
const ring = new HashRing(workers, 'md5', { compatibility: 'hash_ring' })
const go = readFileSync(0, 'utf8').trim().split('\n')
const node = go.map((_, i) => ring.get(`customer-${i}`))
const count = (owners) => workers.map((worker) => owners.filter((owner) => owner === worker).length).join(', ')
console.log(`keys of each worker in Go: ${count(go)}`)
console.log(`keys of each worker in Node: ${count(node)}`)
console.log(`keys with the same worker in both: ${go.filter((owner, i) => owner === node[i]).length}`)
JS
{
  go mod init finding && go get github.com/serialx/hashring@v0.0.0-20200727003509-22c0c7ab6b1b
} 2>log || { cat log >&2; exit 1; }
seen=$(go run . | node main.js)
want='keys of each worker in Go: 1965, 714, 6237, 1084
keys of each worker in Node: 2560, 2991, 2494, 1955
keys with the same worker in both: 2477'

printf 'expected: about 2500 keys for each worker, and the same worker in both for all 10000\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
