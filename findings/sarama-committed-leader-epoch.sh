#!/usr/bin/env bash
# sarama 1.62.0 (Go) commits leader epochs that do not belong to the committed messages.
#
# Needs:    Go 1.26.
# Expected: a commit has the leader epoch of its message, or -1 for unknown. Other clients use that epoch to detect a
#           truncated log.
# Seen:     AddMessageToTxn commits epoch 0 for a message of epoch 2. MarkMessage commits -1 in a new group, but
#           otherwise repeats the epoch of the group's earlier commit, so the wrong epoch stays.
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

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kfake"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// marker marks one message, and ends the session.
type marker struct{}

func (marker) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (marker) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (marker) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	session.MarkMessage(<-claim.Messages(), "")
	session.Commit()
	return nil
}

func main() {
	// kfake simulates a Kafka broker.
	kafka := must(kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders")))
	defer kafka.Close()
	addrs := kafka.ListenAddrs()
	config := sarama.NewConfig()
	config.Version = sarama.V2_8_0_0
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	admin := must(sarama.NewClusterAdmin(addrs, config))
	report := func(step, group string) {
		block := must(admin.ListConsumerGroupOffsets(group, map[string][]int32{"orders": {0}})).GetBlock("orders", 0)
		fmt.Printf("%s: offset %d, leader epoch %d\n", step, block.Offset, block.LeaderEpoch)
	}

	// Three orders are written after two leader elections.
	kafka.ShufflePartitionLeaders()
	kafka.ShufflePartitionLeaders()
	client := must(sarama.NewClient(addrs, config))
	producer := must(sarama.NewSyncProducerFromClient(client))
	for range 3 {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: "orders", Value: sarama.StringEncoder("order")})
		check(err)
	}
	_, epoch, err := client.LeaderAndEpoch("orders", 0)
	check(err)
	fmt.Println("all orders are written in leader epoch", epoch)

	// Group "shipping" commits the first order with MarkMessage.
	mark := func(name string) {
		group := must(sarama.NewConsumerGroup(addrs, name, config))
		check(group.Consume(context.Background(), []string{"orders"}, marker{}))
		check(group.Close())
	}
	mark("shipping")
	report("MarkMessage", "shipping")

	// Group "billing" commits the same order in a transaction.
	txnConfig := *config
	txnConfig.Producer.Idempotent = true
	txnConfig.Producer.RequiredAcks = sarama.WaitForAll
	txnConfig.Producer.Transaction.ID = "billing"
	txnConfig.Net.MaxOpenRequests = 1
	txn := must(sarama.NewSyncProducer(addrs, &txnConfig))
	reader := must(must(sarama.NewConsumerFromClient(client)).ConsumePartition("orders", 0, 0))
	check(txn.BeginTxn())
	check(txn.AddMessageToTxn(<-reader.Messages(), "billing", nil))
	_, _, err = txn.SendMessage(&sarama.ProducerMessage{Topic: "orders", Value: sarama.StringEncoder("order")})
	check(err)
	check(txn.CommitTxn())
	report("AddMessageToTxn", "billing")

	// A consumer without transactions takes over "billing", and commits the second order.
	mark("billing")
	report("MarkMessage after that", "billing")
}
GO
{
  go mod init finding
  go get github.com/IBM/sarama@v1.62.0 github.com/twmb/franz-go@v1.22.4 \
    github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
  go build -trimpath -o main .
} 2>go.log || { cat go.log >&2; exit 1; }
seen=$(timeout 60 ./main)
want='all orders are written in leader epoch 2
MarkMessage: offset 1, leader epoch -1
AddMessageToTxn: offset 1, leader epoch 0
MarkMessage after that: offset 2, leader epoch 0'

printf 'expected: every commit has leader epoch 2 or -1\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
