#!/usr/bin/env bash
# The Go module consistent 1.1.0 (buraksezer/consistent, a ring with bounded loads) names backup members that mostly do
# not take over when the owner leaves.
#
# Needs:    Go 1.26.
# Expected: the documentation recommends GetClosestN for finding backups. On a ring, the second closest member is the
#           one that gets a partition when its owner leaves, unless that member is full.
# Seen:     backups come from another ring, which has one point for each member, and depend only on the owner. So all
#           partitions of an owner have the same backup, while they move to many members when it leaves. Most new owners
#           have no copy. A load factor so high that no member is ever full does not help.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"log"

	"github.com/buraksezer/consistent"
)

const partitions = 271

type worker string

func (w worker) String() string { return string(w) }

type hasher struct{}

func (hasher) Sum64(data []byte) uint64 {
	sum := sha256.Sum256(data)
	return binary.BigEndian.Uint64(sum[:])
}

func main() {
	var workers []consistent.Member
	for i := range 8 {
		workers = append(workers, worker(fmt.Sprintf("worker-%d", i+1)))
	}

	for _, load := range []float64{1.25, 8} {
		config := consistent.Config{Hasher: hasher{}, PartitionCount: partitions, Load: load}
		before := consistent.New(workers, config)
		backups := map[[2]consistent.Member]bool{}
		toBackup := 0

		// For each partition, compare its backup with the member that gets it when its owner leaves.
		for partition := range partitions {
			closest, err := before.GetClosestNForPartition(partition, 2)
			if err != nil {
				log.Fatal(err)
			}
			owner, backup := closest[0], closest[1]
			backups[[2]consistent.Member{owner, backup}] = true

			after := consistent.New(workers, config)
			after.Remove(owner.String())
			if after.GetPartitionOwner(partition) == backup {
				toBackup++
			}
		}
		fmt.Printf("load factor %v: %d pairs of owner and backup, %d of %d partitions move to their backup\n",
			load, len(backups), toBackup, partitions)
	}
}
GO
printf 'module finding\n\ngo 1.26.0\n\nrequire github.com/buraksezer/consistent v1.1.0\n' >go.mod
go mod download github.com/buraksezer/consistent
seen=$(go run .)
want='load factor 1.25: 8 pairs of owner and backup, 26 of 271 partitions move to their backup
load factor 8: 8 pairs of owner and backup, 21 of 271 partitions move to their backup'

printf 'expected: nearly all partitions of 8 workers move to their backup\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
