#!/usr/bin/env bash
# neoq v0.72.2 (Go, a job queue on PostgreSQL) stops all workers when one of them shuts down.
#
# Needs:    Debian 12, Go 1.26.
# Expected: an update starts a new worker, and then shuts the old one down. The new one goes on with the jobs.
# Seen:     no job runs any more. To end its own listener, a worker sends a message through PostgreSQL, and this message
#           ends the listeners of all workers of the queue. They do not log it, and stay idle until they are restarted.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/acaloiaro/neoq"
	"github.com/acaloiaro/neoq/backends/postgres"
	"github.com/acaloiaro/neoq/handler"
	"github.com/acaloiaro/neoq/jobs"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	sent := make(chan any, 10)
	start := func() neoq.Neoq {
		worker := must(neoq.New(ctx,
			neoq.WithBackend(postgres.Backend),
			postgres.WithConnectionString("user=postgres dbname=postgres host="+os.Args[1]),
			neoq.WithPendingJobCheckInterval(time.Second), // It looks for jobs that were missed.
		))
		must(0, worker.Start(ctx, handler.New("invoices", func(ctx context.Context) error {
			sent <- must(jobs.FromContext(ctx)).Payload["invoice"]
			return nil
		})))
		return worker
	}
	send := func(worker neoq.Neoq, invoice int) {
		must(worker.Enqueue(ctx, &jobs.Job{Queue: "invoices", Payload: map[string]any{"invoice": invoice}}))
	}
	wait := func() {
		select {
		case invoice := <-sent:
			fmt.Printf("invoice %v is sent\n", invoice)
		case <-time.After(10 * time.Second):
			fmt.Println("nothing is sent for 10 seconds")
		}
	}

	before := start()
	send(before, 1)
	wait()
	updated := start()
	before.Shutdown(ctx)
	send(updated, 2)
	wait()
	start() // One more worker shows that the job itself is in order.
	wait()
}
GO
{
  go mod init finding && go get github.com/acaloiaro/neoq@v0.72.2 && go build -o main .
} 2>log || { cat log >&2; exit 1; }

start_postgres

seen=$(./main "$dir/data")
want='invoice 1 is sent
nothing is sent for 10 seconds
invoice 2 is sent'

printf 'expected: invoice 2 is sent at once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
