#!/usr/bin/env bash
# @platformatic/kafka 2.15.0 (npm) cannot send transactions after a restart.
#
# Needs:    Go 1.26, Node 22 (or micromamba to install it).
# Expected: a service that starts again with its transactional ID goes on, as a Go client does. The docs ask for an ID
#           that is stable across restarts.
# Seen:     Kafka refuses the service. The client has no producer ID after its start, and sends 0 instead of -1, which
#           means none. By KIP-360, Kafka takes an ID only if it belongs to the transactional ID, or if that is new. So
#           the service works once, and is stuck after its next deployment. It does not show on a new test cluster,
#           where 0 can be the right ID.
set -euo pipefail
source "$(dirname "$0")/../integration/node.sh"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

node_at_least 22 "$dir/node" # The package needs it.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @platformatic/kafka@2.15.0 >/dev/null
cat >main.mjs <<'JS'
import { Producer, stringSerializers } from '@platformatic/kafka'

const producer = new Producer({
  clientId: 'shop',
  bootstrapBrokers: [process.argv[2]],
  idempotent: true,
  transactionalId: 'shop-node',
  serializers: stringSerializers
})
try {
  const transaction = await producer.beginTransaction()
  await transaction.send({ messages: [{ topic: 'orders', value: 'an order' }] })
  await transaction.commit()
  console.log('committed')
} catch {
  console.log('refused')
}
process.exit()
JS
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os/exec"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func commit(address string) {
	client := must(kgo.NewClient(kgo.SeedBrokers(address), kgo.TransactionalID("shop-go")))
	defer client.Close()
	must(0, client.BeginTransaction())
	order := &kgo.Record{Topic: "orders", Value: []byte("an order")}
	must(0, client.ProduceSync(context.Background(), order).FirstErr())
	must(0, client.EndTransaction(context.Background(), kgo.TryCommit))
}

func main() {
	// It stands in for Kafka 3.4, as it lacks a part of later ones that the Node client uses.
	versions := kversion.V3_4_0()
	kafka := must(kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"), kfake.MaxVersions(versions)))
	// Kafka ignores the producer ID if the transactional ID is new, and kfake does not.
	isKnown := map[string]bool{}
	kafka.ControlKey(int16(kmsg.InitProducerID), func(request kmsg.Request) (kmsg.Response, error, bool) {
		if init := request.(*kmsg.InitProducerIDRequest); !isKnown[*init.TransactionalID] {
			isKnown[*init.TransactionalID] = true
			init.ProducerID, init.ProducerEpoch = -1, -1
		}
		return nil, nil, false
	})
	address := kafka.ListenAddrs()[0]
	for start := 1; start <= 3; start++ {
		commit(address)
		fmt.Printf("start %d: Go: committed, Node: %s", start, must(exec.Command("node", "main.mjs", address).Output()))
	}
}
GO
{
  go mod init finding
  go get github.com/twmb/franz-go@v1.22.3 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
} 2>go.log || { cat go.log >&2; exit 1; }
seen=$(go run .)
want='start 1: Go: committed, Node: committed
start 2: Go: committed, Node: refused
start 3: Go: committed, Node: refused'

printf 'expected: committed, each time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
