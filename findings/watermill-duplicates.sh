#!/usr/bin/env bash
# watermill v1.5.2 (Go, message handling) takes most new messages for duplicates, and drops them.
#
# Needs:    Go 1.26.
# Expected: with its Deduplicator, each order is handled once. A message that fails is tried again.
# Seen:     of 10000 different orders, 1144 are handled. By default, the Deduplicator compares checksums (Adler-32), and
#           those of short messages are often equal: order 1101 passes for order 1020. It also remembers a message
#           before it is handled, so one that fails counts as a duplicate when it comes again. There is no error.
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

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	logger := watermill.NopLogger{}
	queue := gochannel.NewGoChannel(gochannel.Config{BlockPublishUntilSubscriberAck: true}, logger)
	send := func(payload string) {
		must(queue.Publish("shop", message.NewMessage(watermill.NewUUID(), []byte(payload))))
	}
	router, err := message.NewRouter(message.RouterConfig{}, logger)
	must(err)
	router.AddMiddleware(new(middleware.Deduplicator).Middleware)
	handled, tries := 0, 0
	router.AddConsumerHandler("shop", "shop", queue, func(m *message.Message) error {
		if string(m.Payload) == "refund" {
			if tries++; tries == 1 {
				return errors.New("the database is away")
			}
		}
		handled++
		return nil
	})
	go func() { must(router.Run(context.Background())) }()
	<-router.Running()

	for order := 1000; order < 11000; order++ {
		send(fmt.Sprintf(`{"order":%d}`, order))
	}
	fmt.Printf("10000 orders sent, %d handled\n", handled)
	send("refund")
	fmt.Printf("a refund that fails once: %d tries\n", tries)
}
GO
{
  go mod init finding && go get github.com/ThreeDotsLabs/watermill@v1.5.2 && go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(./main)
want='10000 orders sent, 1144 handled
a refund that fails once: 1 tries'

printf 'expected: 10000 handled, and 2 tries\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
