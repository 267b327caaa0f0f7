#!/usr/bin/env bash
# @platformatic/kafka 2.15.0 (npm) resumes a paused stream when another member takes one of its partitions.
#
# Needs:    Go 1.26, Node 22 (or micromamba to install it).
# Expected: a stream that the application has paused stays paused, as it does with the eager protocol.
# Seen:     with cooperative-sticky or KIP-848, it is resumed, and its handler receives messages again.
set -euo pipefail
source "$(dirname "$0")/../integration/node.sh"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

node_at_least 22 "$dir/node" # The package needs it.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @platformatic/kafka@2.15.0 >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Consumer, Producer, stringSerializers } from '@platformatic/kafka'

const options = { clientId: 'billing', bootstrapBrokers: [process.argv[2]] }
const shop = new Producer({ ...options, serializers: stringSerializers })
const send = (topic) => shop.send({ messages: [0, 1].map((partition) => ({ topic, partition, value: 'x' })) })
const until = async (condition) => {
  while (!condition()) await sleep(50)
}
const start = async (settings, topics = ['orders']) => {
  const consumer = new Consumer({ ...options, ...settings })
  const stream = await consumer.consume({ topics, mode: 'committed', fallbackMode: 'earliest', maxWaitTime: 200 })
  const handled = []
  stream.on('data', ({ topic, partition }) => handled.push(`${topic}/${partition}`))
  return { consumer, stream, handled }
}

const protocols = {
  eager: { heartbeatInterval: 300 },
  cooperative: { heartbeatInterval: 300, protocols: [{ name: 'cooperative-sticky', version: 3 }] },
  'KIP-848': { groupProtocol: 'consumer' },
}
await send('orders')
for (const [groupId, settings] of Object.entries(protocols)) {
  // Alice handles some orders, and then pauses. More orders arrive.
  const alice = await start({ groupId, ...settings })
  await until(() => alice.handled.length >= 2)
  alice.stream.pause()
  alice.handled.length = 0
  const state = () => `${alice.stream.isPaused() ? 'paused' : 'resumed'} and ${alice.handled.length ? 'busy' : 'idle'}`
  await send('orders')
  await sleep(1000)
  const before = state()

  // Bob joins, and takes one of her two partitions.
  const bob = await start({ groupId, ...settings })
  await until(() => bob.consumer.assignments?.length)
  await send('orders')
  await sleep(2000)
  console.log(`${groupId}: Alice is ${before}; after Bob joins, ${state()}`)
}
process.exit()
JS

# kfake stands in for Kafka.
cat >main.go <<'GO'
package main

import (
	"log"
	"os"
	"os/exec"

	"github.com/twmb/franz-go/pkg/kfake"
)

func main() {
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(2, "orders"))
	if err != nil {
		log.Fatal(err)
	}

	node := exec.Command("timeout", "90", "node", "main.mjs", kafka.ListenAddrs()[0])
	node.Stdout = os.Stdout
	node.Stderr = os.Stderr
	if err := node.Run(); err != nil {
		log.Fatal(err)
	}
}
GO
{
  go mod init finding
  go get github.com/twmb/franz-go@v1.22.3 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
} 2>go.log || { cat go.log >&2; exit 1; }
seen=$(go run .)
want='eager: Alice is paused and idle; after Bob joins, paused and idle
cooperative: Alice is paused and idle; after Bob joins, resumed and busy
KIP-848: Alice is paused and idle; after Bob joins, resumed and busy'

printf 'expected: Alice stays paused and idle\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
