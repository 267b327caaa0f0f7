#!/usr/bin/env bash
# @platformatic/kafka 2.15.0 (npm) leaves partitions unread while the members of a group have different subscriptions.
#
# Needs:    Go 1.26, Node 22 (or micromamba to install it).
# Expected: during a rollout that adds or removes a topic, the member that subscribes to it reads all of it.
# Seen:     both built-in assignors skip a topic that the leader does not subscribe to. Round robin also gives half of a
#           topic to the member that has dropped it, and no member reads that half.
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

await send('orders')
await send('refunds')
const rollouts = {
  unchanged: [['orders', 'refunds'], ['orders', 'refunds']],
  added: [['orders'], ['orders', 'refunds']],
  removed: [['orders', 'refunds'], ['orders']],
}
const groups = []
for (const name of ['roundrobin', 'cooperative-sticky']) {
  for (const [change, [oldTopics, newTopics]] of Object.entries(rollouts)) {
    // The old release leads the group, and the new one joins it.
    const settings = { groupId: `${name}-${change}`, heartbeatInterval: 300, protocols: [{ name, version: 3 }] }
    groups.push([settings.groupId, [await start(settings, oldTopics), await start(settings, newTopics)]])
  }
}

// Once the groups have settled, each partition gets one more message.
await sleep(4000)
for (const [, members] of groups) members.forEach(({ handled }) => handled.splice(0))
await send('orders')
await send('refunds')
await sleep(4000)
for (const [groupId, members] of groups) {
  const refunds = members.map(({ handled }) => handled.filter((name) => name.startsWith('refunds')).length)
  console.log(`${groupId}: ${refunds[0] + refunds[1]} of 2 refunds are handled`)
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
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(2, "orders", "refunds"))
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
want='roundrobin-unchanged: 2 of 2 refunds are handled
roundrobin-added: 0 of 2 refunds are handled
roundrobin-removed: 1 of 2 refunds are handled
cooperative-sticky-unchanged: 2 of 2 refunds are handled
cooperative-sticky-added: 0 of 2 refunds are handled
cooperative-sticky-removed: 2 of 2 refunds are handled'

printf 'expected: each group handles both refunds\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
