#!/usr/bin/env bash
# nats-server v2.15.3 (Go, JetStream) omits the first messages of a recreated stream from its mirror.
#
# Needs:    Go 1.26.
# Expected: when a stream is deleted and recreated, its mirror copies the new messages, or reports an error.
# Seen:     the mirror waits until the new stream passes the old one's last sequence number, and appends from there. It
#           then has the old stream's first messages and the new one's last, without a gap in their numbers, and
#           reports no lag and no error. A stream that has the same origin as a source copies all messages.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"encoding/json"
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

func start() (*server.Server, jetstream.JetStream) {
	broker := must(server.NewServer(&server.Options{DontListen: true, JetStream: true, StoreDir: "data"}))
	broker.Start()
	broker.ReadyForConnections(time.Minute)
	return broker, must(jetstream.New(must(nats.Connect("", nats.InProcessServer(broker), nats.NoReconnect()))))
}

func main() {
	ctx := context.Background()
	_, js := start()
	publish := func(orders ...string) {
		for _, order := range orders {
			must(js.Publish(ctx, "orders", []byte(order)))
		}
	}
	contents := func(name string) (orders []string) {
		stream := must(js.Stream(ctx, name))
		for sequence := range stream.CachedInfo().State.LastSeq {
			orders = append(orders, string(must(stream.GetMsg(ctx, sequence+1)).Data))
		}
		return orders
	}
	report := func(when string) {
		var info server.StreamInfo
		must(0, json.Unmarshal(must(js.Conn().Request("$JS.API.STREAM.INFO.mirror", nil, 5*time.Second)).Data, &info))
		fmt.Printf("mirror %s: lag %d, error %v\n", when, info.Mirror.Lag, info.Mirror.Error)
	}

	// Two streams copy the orders, one as a mirror and one from a source.
	origin := jetstream.StreamConfig{Name: "orders"}
	must(js.CreateStream(ctx, origin))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "mirror", Mirror: &jetstream.StreamSource{Name: "orders"}}))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "sourced", Sources: []*jetstream.StreamSource{{Name: "orders"}}}))
	publish("old1", "old2", "old3")
	time.Sleep(5 * time.Second)

	// The origin is recreated, and both have time to reconnect.
	must(0, js.DeleteStream(ctx, "orders"))
	must(js.CreateStream(ctx, origin))
	publish("new1", "new2")
	time.Sleep(45 * time.Second)
	report("while it waits")

	// It grows past its former length.
	publish("new3", "new4", "new5")
	time.Sleep(10 * time.Second)

	for _, name := range []string{"orders", "sourced", "mirror"} {
		fmt.Printf("%s: %v\n", name, contents(name))
	}
	report("afterwards")
}
GO
{
  go mod init finding && go get github.com/nats-io/nats-server/v2@v2.15.3 github.com/nats-io/nats.go@v1.56.0 &&
    go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(./main)
want='mirror while it waits: lag 0, error <nil>
orders: [new1 new2 new3 new4 new5]
sourced: [old1 old2 old3 new1 new2 new3 new4 new5]
mirror: [old1 old2 old3 new4 new5]
mirror afterwards: lag 0, error <nil>'

printf 'expected: the mirror has new1 to new5, or an error\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
