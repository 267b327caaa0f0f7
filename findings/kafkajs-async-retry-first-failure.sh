#!/usr/bin/env bash
# A consumer with kafkajs-async-retry 1.0.0 (npm) stops for good when the first message fails.
#
# Needs:    Go 1.26, Node 20.
# Expected: the consumer goes on with the other orders, and tries the failed one again after 5 s, the default. The
#           package is made for that.
# Seen:     the message goes to the topic for retries, and comes back at once. To let it wait there, the package pauses
#           that partition and throws an error. kafkajs restarts a consumer only after errors that are marked as
#           temporary, and this one is marked as permanent. So the service runs on and handles no more orders.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  kafkajs@2.2.4 kafkajs-async-retry@1.0.0 >/dev/null
cat >main.js <<'JS'
const { Kafka, logLevel } = require('kafkajs')
const { default: AsyncRetryHelper } = require('kafkajs-async-retry')

async function main () {
  const kafka = new Kafka({ clientId: 'billing', brokers: [process.argv[2]], logLevel: logLevel.NOTHING })
  const producer = kafka.producer()
  await producer.connect()
  await producer.send({ topic: 'orders', messages: [{ value: 'order 1' }] })

  const consumer = kafka.consumer({ groupId: 'billing' })
  const retry = new AsyncRetryHelper({ producer, groupId: 'billing' })
  await consumer.connect()
  await consumer.subscribe({ topics: ['orders', retry.retryTopicPattern], fromBeginning: true })
  consumer.on('consumer.crash', ({ payload }) => {
    console.log(`the consumer has stopped, and ${payload.restart ? 'restarts' : 'does not restart'}`)
    process.exit()
  })
  await consumer.run({
    eachMessage: retry.eachMessage(async ({ message, previousAttempts }) => {
      if (previousAttempts === 0) {
        console.log(`${message.value} fails`)
        throw new Error('the bank does not answer')
      }
      console.log(`${message.value} is paid`)
      process.exit()
    })
  })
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
	// kfake simulates a Kafka broker.
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders", "billing-retry-1"))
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
want='order 1 fails
the consumer has stopped, and does not restart'

printf 'expected: order 1 fails, and is paid 5 s later\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
