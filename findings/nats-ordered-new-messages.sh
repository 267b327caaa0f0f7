#!/usr/bin/env bash
# nats.go v1.56.0 (Go, JetStream client) skips new messages that arrive before an ordered consumer's next fetch.
#
# Needs:    Go 1.26.
# Expected: a consumer with DeliverNewPolicy receives every message that is published after it was created.
# Seen:     an ordinary consumer does. An ordered one is recreated on the server for a fetch, and has no position until
#           it has received a message, so "new" is evaluated again each time. A program that polls it receives nothing,
#           and no error, until a message happens to arrive during a fetch. The earlier ones are never delivered.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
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

func fetch(consumer jetstream.Consumer) (orders []string) {
	batch := must(consumer.Fetch(10, jetstream.FetchMaxWait(3*time.Second)))
	for message := range batch.Messages() {
		orders = append(orders, string(message.Data()))
	}
	return must(orders, batch.Error())
}

func main() {
	ctx := context.Background()
	_, js := start()
	stream := must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "orders"}))
	publish := func(order string) { must(js.Publish(ctx, "orders", []byte(order))) }
	ordered := must(stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{DeliverPolicy: jetstream.DeliverNewPolicy}))
	ordinary := must(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{
		DeliverPolicy:     jetstream.DeliverNewPolicy,
		AckPolicy:         jetstream.AckNonePolicy,
		InactiveThreshold: time.Hour,
	}))

	for _, order := range []string{"1", "2"} {
		publish(order)
		fmt.Printf("order %s, before a fetch: %v\n", order, fetch(ordered))
	}

	time.AfterFunc(1500*time.Millisecond, func() { publish("3") })
	fmt.Println("order 3, during a fetch:", fetch(ordered))

	publish("4")
	fmt.Println("order 4, before a fetch:", fetch(ordered))
	fmt.Println("the ordinary consumer:", fetch(ordinary))
}
GO
{
  go mod init finding && go get github.com/nats-io/nats-server/v2@v2.15.3 github.com/nats-io/nats.go@v1.56.0 &&
    go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(./main)
want='order 1, before a fetch: []
order 2, before a fetch: []
order 3, during a fetch: [3]
order 4, before a fetch: [4]
the ordinary consumer: [1 2 3 4]'

printf 'expected: both consumers receive orders 1 to 4\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
