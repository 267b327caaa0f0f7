#!/usr/bin/env bash
# @platformatic/kafka 2.15.0 (npm) rejoins its group after it is fenced. The reference is kafka-ts 1.5.0.
#
# Needs:    Go 1.26, Node 22 (or micromamba to install it).
# Expected: when a replacement starts with the same groupInstanceId, the old instance stops (KIP-345).
# Seen:     the old instance rejoins and fences its replacement, which does the same. Both keep handling orders, and
#           neither emits an error event. A comment in the package shows that the rejoin is deliberate.
set -euo pipefail
source "$(dirname "$0")/../integration/node.sh"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

node_at_least 22 "$dir/node" # The package needs it.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @platformatic/kafka@2.15.0 kafka-ts@1.5.0 >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Consumer, Producer, stringSerializers } from '@platformatic/kafka'
import { createKafkaClient, setLogger } from 'kafka-ts'

setLogger({ debug() {}, info() {}, warn() {}, error() {} })
const [host, port] = process.argv[2].split(':')
const options = { clientId: 'billing', bootstrapBrokers: [process.argv[2]] }
const shop = new Producer({ ...options, serializers: stringSerializers })
const topics = ['orders']
let joins = 0
let errors = 0
const clients = {
  'kafka-ts': (member, handle) => {
    const kafka = createKafkaClient({ bootstrapServers: [{ host, port: Number(port) }] })
    return kafka.startConsumer({ ...member, topics, sessionTimeoutMs: 6000, maxWaitMs: 200, onBatch: handle })
  },
  platformatic: async (member, handle) => {
    const consumer = new Consumer({ ...options, ...member, heartbeatInterval: 600 })
    consumer.on('consumer:group:join', () => joins++).on('error', () => errors++)
    const stream = await consumer.consume({ topics, mode: 'committed', maxWaitTime: 200 })
    stream.on('data', handle).on('error', () => errors++)
  },
}
for (const [groupId, start] of Object.entries(clients)) {
  // A replacement starts while the old instance is still running.
  const active = new Set()
  for (const name of ['old', 'new']) {
    await start({ groupId, groupInstanceId: 'billing-0' }, () => active.add(name))
    await sleep(4000)
  }

  // Orders arrive several heartbeats later.
  for (let i = 0; i < 10; i++) {
    await shop.send({ messages: [{ topic: 'orders', value: 'x' }] })
    await sleep(400)
  }
  console.log(`${groupId}: orders are handled by ${[...active].sort().join(' and ')}`)
}
console.log(`platformatic: ${joins > 5 ? 'more than 5' : joins} joins, ${errors} errors`)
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
want='kafka-ts: orders are handled by new
platformatic: orders are handled by new and old
platformatic: more than 5 joins, 0 errors'

printf 'expected: only the new instance handles orders\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
