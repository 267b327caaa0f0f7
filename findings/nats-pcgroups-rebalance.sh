#!/usr/bin/env bash
# orbit.go/pcgroups v0.2.3 (Go, partitioned consumer groups for NATS JetStream) can move every partition when one
# member leaves an elastic group.
#
# Needs:    Go 1.26.
# Expected: the leaver's partitions move, to a spare member if there is one. The others stay.
# Seen:     the library deals the partitions out by the members' places in alphabetical order. When the first name goes,
#           everyone moves up one place: in a group with a partition for each member, every partition changes hands. The
#           last name costs one partition. With generated names, such as those of pods, chance decides.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"fmt"
	"slices"

	"github.com/synadia-io/orbit.go/pcgroups"
)

func owners(partitions uint, members []string) map[string]string {
	group := pcgroups.ElasticConsumerGroupConfig{MaxMembers: partitions, Members: members}
	owner := map[string]string{}
	for _, m := range members {
		for _, partition := range pcgroups.ElasticGetPartitionFilters(group, m) {
			owner[partition] = m
		}
	}
	return owner
}

func leave(partitions uint, size, leaver int) {
	var members []string
	for i := range size {
		members = append(members, fmt.Sprintf("worker-%02d", i+1))
	}
	before := owners(partitions, members)
	after := owners(partitions, slices.Delete(slices.Clone(members), leaver-1, leaver))
	needed, moved := 0, 0
	for partition, owner := range before {
		if owner == members[leaver-1] {
			needed++
		}
		if owner != after[partition] {
			moved++
		}
	}
	fmt.Printf("%d partitions, %d members, %s leaves: %d had to move, %d moved\n",
		partitions, size, members[leaver-1], needed, moved)
}

func main() {
	leave(12, 12, 1)
	leave(12, 12, 12)
	leave(12, 13, 1) // worker-13 is a spare.
}
GO
{ go mod init finding && go get github.com/synadia-io/orbit.go/pcgroups@v0.2.3; } 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='12 partitions, 12 members, worker-01 leaves: 1 had to move, 12 moved
12 partitions, 12 members, worker-12 leaves: 1 had to move, 1 moved
12 partitions, 13 members, worker-01 leaves: 1 had to move, 12 moved'

printf 'expected: only the partition that had to move moves\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
