#!/usr/bin/env bash
# pulsar-client-go v0.21.0 (Go) and Pulsar's Java client can send one key to two partitions, both with default settings.
#
# Needs:    Go 1.26.
# Expected: the Go client's default hash is named JavaStringHash, so a key goes to the same partition from both clients.
# Seen:     half of the keys go to another partition, unless the number of partitions is a power of two. The Java client
#           clears the hash's top bit before it takes the remainder. The Go client does not. If both write to a topic,
#           these keys lose their order, and compaction keeps two values for each.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"crypto/md5"
	"fmt"
	"math"
	"time"

	"finding/internal"
	"finding/pulsar"
)

// java is the Java client's rule: (key.hashCode() & Integer.MAX_VALUE) % partitions.
func java(key string, partitions uint32) int {
	var hashCode uint32
	for _, char := range key {
		hashCode = 31*hashCode + uint32(char)
	}
	return int(hashCode & math.MaxInt32 % partitions)
}

func main() {
	route := pulsar.NewDefaultRouter(internal.JavaStringHash, 1000, 128<<10, 10*time.Millisecond, false)
	for _, partitions := range []uint32{3, 4, 6, 8, 10, 12} {
		differ := 0
		for i := range 1000 {
			key := fmt.Sprintf("%x", md5.Sum(fmt.Append(nil, i)))
			if route(&pulsar.ProducerMessage{Key: key}, partitions) != java(key, partitions) {
				differ++
			}
		}
		fmt.Printf("%2d partitions: %d of 1000 keys differ\n", partitions, differ)
	}
}
GO
# The whole client takes minutes to compile. This compiles its router and its hash functions alone.
client=mod/github.com/apache/pulsar-client-go@v0.21.0/pulsar
mkdir internal pulsar
cat >pulsar/message.go <<'GO'
package pulsar

type ProducerMessage struct {
	Key, OrderingKey string
	Payload          []byte
}
GO
{
  go mod init finding && go get github.com/spaolacci/murmur3@v1.1.0 &&
    go mod download github.com/apache/pulsar-client-go@v0.21.0 &&
    cp $client/internal/hash.go internal && cp $client/default_router.go pulsar
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want=' 3 partitions: 509 of 1000 keys differ
 4 partitions: 0 of 1000 keys differ
 6 partitions: 509 of 1000 keys differ
 8 partitions: 0 of 1000 keys differ
10 partitions: 509 of 1000 keys differ
12 partitions: 509 of 1000 keys differ'

printf 'expected: no key differs\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
