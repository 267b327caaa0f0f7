#!/usr/bin/env bash
# pstest in cloud.google.com/go/pubsub/v2 v2.10.0 (Go, fake of Pub/Sub) dead-letters a message that a subscription has
# never received, because another subscription has failed to handle it.
#
# Needs:    Go 1.26.
# Expected: as in Pub/Sub, each subscription counts its own delivery attempts.
# Seen:     all subscriptions of a topic share one counter for each message. After billing has used five attempts,
#           shipping gets none, and the order is in its dead-letter topic.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"

	pb "cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"cloud.google.com/go/pubsub/v2/pstest"
)

const topics, subscriptions = "projects/shop/topics/", "projects/shop/subscriptions/"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func run(failures int) {
	ctx := context.Background()
	server := pstest.NewServer()
	defer server.Close()
	api := &server.GServer
	pull := func(name string) []*pb.ReceivedMessage {
		return must(api.Pull(ctx, &pb.PullRequest{Subscription: subscriptions + name, MaxMessages: 1})).ReceivedMessages
	}

	// Two services subscribe to orders. Each has five attempts, and a dead-letter topic of its own.
	must(api.CreateTopic(ctx, &pb.Topic{Name: topics + "orders"}))
	for _, name := range []string{"billing", "shipping"} {
		dead := must(api.CreateTopic(ctx, &pb.Topic{Name: topics + name + "-dead"})).Name
		must(api.CreateSubscription(ctx, &pb.Subscription{
			Name: subscriptions + name + "-dead", Topic: dead, AckDeadlineSeconds: 60,
		}))
		must(api.CreateSubscription(ctx, &pb.Subscription{
			Name: subscriptions + name, Topic: topics + "orders", AckDeadlineSeconds: 60,
			DeadLetterPolicy: &pb.DeadLetterPolicy{DeadLetterTopic: dead, MaxDeliveryAttempts: 5},
		}))
	}
	server.Publish(topics+"orders", []byte("order 7"), nil)

	// Billing rejects the order, with a deadline of 0, before shipping pulls for the first time.
	for range failures {
		ids := []string{pull("billing")[0].AckId}
		must(api.ModifyAckDeadline(ctx, &pb.ModifyAckDeadlineRequest{Subscription: subscriptions + "billing", AckIds: ids}))
	}

	attempts := []int32{}
	for _, message := range pull("shipping") {
		attempts = append(attempts, message.DeliveryAttempt)
	}
	fmt.Printf("billing fails %d times: shipping gets attempts %v, dead letters: %d\n",
		failures, attempts, len(pull("shipping-dead")))
}

func main() {
	run(0)
	run(3)
	run(5)
}
GO
{ go mod init finding && go get cloud.google.com/go/pubsub/v2/pstest@v2.10.0; } 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='billing fails 0 times: shipping gets attempts [1], dead letters: 0
billing fails 3 times: shipping gets attempts [4], dead letters: 0
billing fails 5 times: shipping gets attempts [], dead letters: 1'

printf 'expected: shipping always gets attempt 1, and has no dead letters\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
