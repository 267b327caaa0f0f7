#!/usr/bin/env bash
# nats-server v2.15.3 (Go, JetStream) forgets the message IDs of finished jobs when it restarts.
#
# Needs:    Go 1.26.
# Expected: a stream on disk deduplicates a message ID for its whole duplicate window, here an hour.
# Seen:     it does so while the server runs, even after the job is acknowledged. But a restart rebuilds the IDs from
#           the stored messages, and a work queue has deleted those that were acknowledged. So a producer that resends
#           its last jobs after a clean restart of the server gets the finished ones run again.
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

func main() {
	ctx := context.Background()
	broker, js := start()
	send := func(job string) (duplicate bool) {
		return must(js.Publish(ctx, "jobs", []byte(job), jetstream.WithMsgID(job))).Duplicate
	}
	work := func(count int) (done []string) {
		worker := must(js.CreateOrUpdateConsumer(ctx, "jobs", jetstream.ConsumerConfig{Durable: "worker"}))
		for job := range must(worker.Fetch(count, jetstream.FetchMaxWait(3*time.Second))).Messages() {
			done = append(done, string(job.Data()))
			must(0, job.DoubleAck(ctx))
		}
		return done
	}
	must(js.CreateStream(ctx, jetstream.StreamConfig{
		Name:       "jobs",
		Retention:  jetstream.WorkQueuePolicy,
		Storage:    jetstream.FileStorage,
		Duplicates: time.Hour,
	}))

	// Of two jobs, one finishes. Both are sent again.
	send("refund")
	send("mail")
	fmt.Println("done:", work(1))
	time.Sleep(time.Second)
	fmt.Printf("duplicates before the restart: refund %t, mail %t\n", send("refund"), send("mail"))

	broker.Shutdown()
	broker.WaitForShutdown()
	_, js = start()

	fmt.Printf("duplicates after the restart: refund %t, mail %t\n", send("refund"), send("mail"))
	fmt.Println("done:", work(10))
}
GO
{
  go mod init finding && go get github.com/nats-io/nats-server/v2@v2.15.3 github.com/nats-io/nats.go@v1.56.0 &&
    go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(./main)
want='done: [refund]
duplicates before the restart: refund true, mail true
duplicates after the restart: refund false, mail true
done: [mail refund]'

printf 'expected: the refund is done once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
