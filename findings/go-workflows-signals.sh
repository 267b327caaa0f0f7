#!/usr/bin/env bash
# go-workflows v1.2.0 (Go, durable workflows) loses signals when a workflow continues as new.
#
# Needs:    Go 1.26.
# Expected: a workflow that runs for years restarts now and then with its current state, to keep its history short. It
#           keeps its ID, and the new run gets the signals that the old one has not received.
# Seen:     they are lost, and nobody gets an error. Here ten payments wait for the worker, the workflow restarts after
#           three, and the other seven never arrive. It cannot receive them before it restarts, either: the library
#           hands them over one by one, so ReceiveNonBlocking finds none.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/cschleiden/go-workflows/backend"
	"github.com/cschleiden/go-workflows/backend/sqlite"
	"github.com/cschleiden/go-workflows/client"
	"github.com/cschleiden/go-workflows/worker"
	"github.com/cschleiden/go-workflows/workflow"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func account(ctx workflow.Context, balance int) error {
	payments := workflow.NewSignalChannel[int](ctx, "payment")
	for range 3 {
		amount, _ := payments.Receive(ctx)
		balance += amount
	}
	for {
		amount, ok := payments.ReceiveNonBlocking()
		if !ok {
			break
		}
		balance += amount
	}
	if !workflow.Replaying(ctx) {
		fmt.Println("balance:", balance)
	}
	return workflow.ContinueAsNew(ctx, balance)
}

func main() {
	ctx := context.Background()
	quiet := backend.WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil)))
	store := sqlite.NewInMemoryBackend(sqlite.WithBackendOptions(quiet))
	customers := client.New(store)
	options := client.WorkflowInstanceOptions{InstanceID: "account"}
	must(customers.CreateWorkflowInstance(ctx, options, account, 0))
	for range 10 {
		must(0, customers.SignalWorkflow(ctx, "account", "payment", 1))
	}

	bank := worker.New(store, nil)
	must(0, bank.RegisterWorkflow(account))
	must(0, bank.Start(ctx))
	time.Sleep(5 * time.Second)
}
GO
{
  go mod init finding && go get github.com/cschleiden/go-workflows/worker@v1.2.0 && go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(./main)
want='balance: 3'

printf 'expected: the balance is 9 or more, after ten payments of 1\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
