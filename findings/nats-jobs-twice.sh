#!/usr/bin/env bash
# nats-jobs 0.3.0 (npm, a job queue in NATS JetStream) runs a job twice if it has waited behind a long one.
#
# Needs:    Go 1.26, Node 20.
# Expected: with one worker and no failure, each job runs once. While a job runs, the package tells NATS every few
#           seconds that it still works on it.
# Seen:     it does not tell so for the jobs that wait. It fetches up to ten each second and keeps them in memory. After
#           10 s, NATS takes those for lost and sends them again, and the package runs both copies.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . nats-jobs@0.3.0 nats@2.29.3 >/dev/null
cat >main.js <<'JS'
const { setTimeout: sleep } = require('node:timers/promises')
const { connect } = require('nats')
const { jobProcessor } = require('nats-jobs')

async function main () {
  const servers = process.argv[2]
  const processor = await jobProcessor({ servers })
  processor.start({
    stream: 'jobs',
    filterSubject: 'jobs', // The current NATS client needs it.
    perform: async (message) => {
      console.log(message.string())
      if (message.string() === 'report') await sleep(12000)
    }
  })
  await sleep(1000)
  const client = (await connect({ servers })).jetstream()
  for (const job of ['report', 'mail', 'refund']) await client.publish('jobs', job)
  await sleep(14000)
  process.exit()
}
main()
JS
cat >main.go <<'GO'
package main

import (
	"os"
	"os/exec"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

func main() {
	options := &server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: "data"}
	broker, err := server.NewServer(options)
	if err != nil {
		panic(err)
	}
	broker.Start()
	broker.ReadyForConnections(time.Minute)
	worker := exec.Command("node", "main.js", broker.ClientURL())
	worker.Stdout, worker.Stderr = os.Stdout, os.Stderr
	if err := worker.Run(); err != nil {
		panic(err)
	}
}
GO
{
  go mod init finding && go get github.com/nats-io/nats-server/v2@v2.15.3
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='report
mail
refund
mail
refund'

printf 'expected: report, mail and refund run once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
