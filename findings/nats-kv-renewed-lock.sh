#!/usr/bin/env bash
# nats.go v1.56.0 (Go) makes a lock in a NATS key-value bucket permanent when its holder renews it.
#
# Needs:    Go 1.26.
# Expected: Update starts the key's time to live again, as its documentation says. If the holder dies, the lock expires.
# Seen:     Update stores the key without a time to live. So after one renewal, the lock of a dead holder stays until
#           somebody deletes it, and nobody else can get it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	options := &server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: "data"}
	broker := must(server.NewServer(options))
	broker.Start()
	defer broker.Shutdown()
	js := must(jetstream.New(must(nats.Connect(broker.ClientURL()))))

	ctx := context.Background()
	config := jetstream.KeyValueConfig{Bucket: "locks", LimitMarkerTTL: time.Minute} // It allows a TTL for each key.
	locks := must(js.CreateKeyValue(ctx, config))
	acquire := func(name string) uint64 {
		return must(locks.Create(ctx, name, []byte("worker-1"), jetstream.KeyTTL(2*time.Second)))
	}
	acquire("unrenewed")
	revision := acquire("renewed")
	must(locks.Update(ctx, "renewed", []byte("worker-1"), revision))

	time.Sleep(6 * time.Second)
	for _, name := range []string{"unrenewed", "renewed"} {
		_, err := locks.Get(ctx, name)
		fmt.Printf("%s lock with a TTL of 2 s: held after 6 s: %t\n", name, !errors.Is(err, jetstream.ErrKeyNotFound))
	}
}
GO
{
  go mod init finding && go get github.com/nats-io/nats.go@v1.56.0 github.com/nats-io/nats-server/v2@v2.15.3
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='unrenewed lock with a TTL of 2 s: held after 6 s: false
renewed lock with a TTL of 2 s: held after 6 s: true'

printf 'expected: after 6 s, neither lock is held\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
