#!/usr/bin/env bash
# @platformatic/kafka 2.15.0 (npm) repeats messages that a committed transaction has covered.
#
# Needs:    Go 1.26, Node 22 (or micromamba to install it).
# Expected: the transaction commits the offset of each message that was added to it, for exactly-once processing. The
#           docs add them in the handler of a stream's data event, which handles several messages at the same time.
# Seen:     if addOffset is called while another call of it still runs, it sends nothing, and reports success. So of the
#           offsets that are added together, one is committed. After a restart, the other messages are handled again.
set -euo pipefail
source "$(dirname "$0")/../integration/node.sh"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

node_at_least 22 "$dir/node" # The package needs it.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @platformatic/kafka@2.15.0 >/dev/null
cat >main.mjs <<'JS'
import { Consumer, Producer, stringDeserializers, stringSerializers } from '@platformatic/kafka'

const options = { clientId: 'billing', bootstrapBrokers: [process.argv[2]], serializers: stringSerializers }
const shop = new Producer(options)
await shop.send({ messages: ['a', 'b', 'c', 'd'].map((value) => ({ topic: 'orders', value })) })
const billing = new Producer({ ...options, idempotent: true, transactionalId: 'billing' })

const receive = async (groupId, last) => {
  const { bootstrapBrokers, clientId } = options
  const consumer = new Consumer({ bootstrapBrokers, clientId, groupId, deserializers: stringDeserializers })
  const messages = []
  const settings = { topics: ['orders'], mode: 'committed', fallbackMode: 'earliest', autocommit: false }
  for await (const message of await consumer.consume(settings)) {
    messages.push(message)
    if (message.value === last) return { consumer, messages }
  }
}
for (const groupId of ['one-by-one', 'together']) {
  const { consumer, messages } = await receive(groupId, 'c')
  const transaction = await billing.beginTransaction()
  await transaction.addConsumer(consumer)
  if (groupId === 'together') {
    await Promise.all(messages.map((message) => transaction.addOffset(message)))
  } else {
    for (const message of messages) await transaction.addOffset(message)
  }
  await transaction.commit()
  await consumer.close(true)

  const next = await receive(groupId, 'd')
  const values = (messages) => messages.map(({ value }) => value).join(', ')
  console.log(`${groupId}: handled ${values(messages)}; after a restart ${values(next.messages)}`)
}
process.exit()
JS
cat >main.go <<'GO'
package main

import (
	"os"
	"os/exec"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func main() {
	// It stands in for Kafka.
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	if err != nil {
		panic(err)
	}
	// The client sends a producer ID with its new transactional ID. Kafka ignores that, and kfake does not.
	kafka.ControlKey(int16(kmsg.InitProducerID), func(request kmsg.Request) (kmsg.Response, error, bool) {
		init := request.(*kmsg.InitProducerIDRequest)
		init.ProducerID, init.ProducerEpoch = -1, -1
		return nil, nil, false
	})
	node := exec.Command("node", "main.mjs", kafka.ListenAddrs()[0])
	node.Stdout, node.Stderr = os.Stdout, os.Stderr
	if err := node.Run(); err != nil {
		panic(err)
	}
}
GO
{
  go mod init finding
  go get github.com/twmb/franz-go@v1.22.3 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
} 2>go.log || { cat go.log >&2; exit 1; }
seen=$(go run .)
want='one-by-one: handled a, b, c; after a restart d
together: handled a, b, c; after a restart b, c, d'

printf 'expected: after a restart d, both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
