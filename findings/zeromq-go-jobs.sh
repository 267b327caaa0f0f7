#!/usr/bin/env bash
# zmq4 v0.17.0 (Go, without ZeroMQ's C library) gives each job to all workers.
#
# Needs:    Go 1.26, Node 20.
# Expected: a PUSH socket shares its messages out among the workers that are connected, so that one of them handles each
#           job. That is what distinguishes it from a PUB socket, and zeromq 6.8.0 (npm) does it.
# Seen:     if the producer is written in Go, every worker gets every job. So with two workers, each customer pays twice.
#           With one worker, as in most tests, all is well.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . zeromq@6.8.0 >/dev/null
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/go-zeromq/zmq4"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	producer := zmq4.NewPush(context.Background())
	check(producer.Listen(os.Args[1]))
	time.Sleep(2 * time.Second) // until the workers are connected
	for i := 1; i <= 4; i++ {
		check(producer.Send(zmq4.NewMsgString(fmt.Sprint("job-", i))))
	}
	time.Sleep(time.Minute)
}
GO
{
  go mod init finding && go get github.com/go-zeromq/zmq4@v0.17.0 && go build -o producer .
} 2>log || { cat log >&2; exit 1; }

cat >main.js <<'JS'
const { spawn } = require('node:child_process')
const { setTimeout: sleep } = require('node:timers/promises')
const { Pull, Push } = require('zeromq')

const producers = {
  async Node (address) {
    const producer = new Push()
    await producer.bind(address)
    await sleep(2000)
    for (let i = 1; i <= 4; i++) await producer.send(`job-${i}`)
  },
  async Go (address) {
    const producer = spawn('./producer', [address], { stdio: 'inherit' })
    process.on('exit', () => producer.kill())
  }
}

async function work (address, jobs) {
  const worker = new Pull()
  worker.connect(address)
  for await (const [job] of worker) jobs.push(job)
}

async function main () {
  for (const [language, produce] of Object.entries(producers)) {
    const address = `ipc://${language}.socket`
    const workers = [[], []]
    produce(address)
    for (const jobs of workers) work(address, jobs)
    await sleep(4000)
    console.log(`${language} producer: ${workers.map((jobs) => jobs.join(' ')).sort().join(' | ')}`)
  }
  process.exit()
}
main()
JS
seen=$(node main.js)
want='Node producer: job-1 job-3 | job-2 job-4
Go producer: job-1 job-2 job-3 job-4 | job-1 job-2 job-3 job-4'

printf 'expected: each job is with one worker\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
