#!/usr/bin/env bash
# rocketmq-client-go v2.1.2 (Go) gives consumers that should read one data centre's queues those of another.
#
# Needs:    Go 1.26.
# Expected: AllocateByMachineRoom with the room "west" deals out the queues of the brokers in west, as in Java.
# Seen:     they get the queues of east. The client counts west's queues, but then takes that many from the start of the
#           list of all queues. So nobody reads west's messages, and no error tells it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

func main() {
	var queues []*primitive.MessageQueue
	for _, broker := range []string{"east@broker", "west@broker"} { // The room comes before the @.
		for id := range 4 {
			queues = append(queues, &primitive.MessageQueue{Topic: "orders", BrokerName: broker, QueueId: id})
		}
	}
	consumers := []string{"worker-1", "worker-2"}
	allocate := consumer.AllocateByMachineRoom([]string{"west"})
	for _, name := range consumers {
		fmt.Print(name, " reads")
		for _, queue := range allocate("billing", name, queues, consumers) {
			fmt.Printf(" %s/%d", queue.BrokerName, queue.QueueId)
		}
		fmt.Println()
	}
}
GO
{ go mod init finding && go get github.com/apache/rocketmq-client-go/v2@v2.1.2; } 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='worker-1 reads east@broker/0 east@broker/1
worker-2 reads east@broker/2 east@broker/3'

printf 'expected: the workers read the four queues of west@broker\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
