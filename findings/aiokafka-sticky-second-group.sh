#!/usr/bin/env bash
# aiokafka 0.15.0 (Python) loses a member's sticky assignment if its process also consumes in another group.
#
# Needs:    Go 1.26, Python 3.11 or later with venv.
# Expected: when a member leaves, the sticky assignor lets the survivors keep all their partitions.
# Seen:     the assignor stores the last assignment in its class, so all consumers of a process share it. A member then
#           rejoins with the partitions of the other group, and its own are redistributed. A subclass for each consumer
#           avoids that. Some of the partitions, or all, may return to the member by chance.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile aiokafka==0.15.0
cat >main.py <<'PY'
import asyncio, logging, sys
from aiokafka import AIOKafkaConsumer
from aiokafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor

logging.disable(logging.ERROR)

def new_process():
    # A subclass has its own class attributes, as the assignor of another process would.
    return type('Sticky', (StickyPartitionAssignor,), {})

async def join(name, topic, group, assignor):
    consumer = AIOKafkaConsumer(topic, bootstrap_servers=sys.argv[1], client_id=name, group_id=group,
                                heartbeat_interval_ms=100, partition_assignment_strategy=[assignor])
    await consumer.start()
    return consumer

async def settle(members):
    while any(len(member.assignment()) != 12 // len(members) for member in members):
        await asyncio.sleep(0.05)

async def run(label, same_process):
    # Three members join one after the other, and share 12 partitions.
    process = new_process()
    members = []
    for name, assignor in ('a', new_process()), ('b', new_process()), ('c', process):
        members.append(await join(name, 'orders', f'billing-{same_process}', assignor))
        await settle(members)
    a, b, c = members
    before = c.assignment()

    # An unrelated consumer starts. Then a leaves.
    audit = await join('audit', 'logins', f'audit-{same_process}', process if same_process else new_process())
    await a.stop()
    await settle([b, c])
    print(f'{label}: c keeps', 'all its partitions' if before <= c.assignment() else 'only some of its partitions')

    for consumer in b, c, audit:
        await consumer.stop()

asyncio.run(run('other group in another process', False))
asyncio.run(run('other group in the process of c', True))
PY
cat >main.go <<'GO'
package main

import (
	"os"
	"os/exec"

	"github.com/twmb/franz-go/pkg/kfake"
)

func main() {
	// kfake simulates a Kafka broker.
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(12, "orders", "logins"))
	if err != nil {
		panic(err)
	}
	python := exec.Command("timeout", "40", "venv/bin/python", "main.py", kafka.ListenAddrs()[0])
	python.Stdout, python.Stderr = os.Stdout, os.Stderr
	if err := python.Run(); err != nil {
		panic(err)
	}
}
GO
{
  go mod init finding
  go get github.com/twmb/franz-go@v1.22.4 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
} 2>go.log || { cat go.log >&2; exit 1; }
seen=$(go run -trimpath .)
want='other group in another process: c keeps all its partitions
other group in the process of c: c keeps only some of its partitions'

printf 'expected: c keeps all its partitions both times\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
