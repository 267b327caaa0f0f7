#!/usr/bin/env bash
# kafkajs-buffer 1.0.2 (npm) accepts no more messages after a burst.
#
# Needs:    Go 1.26, Node 20.
# Expected: the buffer holds a set number of messages, and refuses others with an error until Kafka has got those that
#           wait. Then it accepts messages again.
# Seen:     a message that is refused counts as one that waits, and nothing ever takes it off the count. So once as many
#           were refused as the buffer can hold, it refuses all, though it is empty, until the service restarts. With
#           fewer, it holds less from then on. A message that is tried again counts each time.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  kafkajs-buffer@1.0.2 kafkajs@2.2.4 >/dev/null
cat >main.js <<'JS'
const { Kafka, Partitioners } = require('kafkajs')
const { KafkajsBuffer } = require('kafkajs-buffer')

async function main () {
  const kafka = new Kafka({ brokers: [process.argv[2]] })
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  let delivered = 0
  const buffer = new KafkajsBuffer(producer, {
    queueBufferingMaxMessages: 100,
    onMessageDelivered: () => delivered++
  })

  for (const [moment, count] of [['before', 10], ['burst', 250], ['after', 10], ['later', 10]]) {
    delivered = 0
    let refused = 0
    for (let i = 0; i < count; i++) {
      try {
        buffer.push({ topic: 'orders', messages: [{ value: 'an order' }] })
      } catch {
        refused++
      }
    }
    await buffer.flush()
    console.log(`${moment}: ${delivered} orders delivered, ${refused} refused`)
  }
  process.exit()
}
main()
JS
cat >main.go <<'GO'
package main

import (
	"os"
	"os/exec"

	"github.com/twmb/franz-go/pkg/kfake"
)

func main() {
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	if err != nil {
		panic(err)
	}
	node := exec.Command("node", "main.js", kafka.ListenAddrs()[0])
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
want='before: 10 orders delivered, 0 refused
burst: 100 orders delivered, 150 refused
after: 0 orders delivered, 10 refused
later: 0 orders delivered, 10 refused'

printf 'expected: after the burst, none is refused\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
