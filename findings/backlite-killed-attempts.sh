#!/usr/bin/env bash
# backlite v0.6.0 (Go, a task queue on SQLite) ignores MaxAttempts for a task whose process is killed.
#
# Needs:    Go 1.26, a C compiler, libsqlite3-dev.
# Expected: with MaxAttempts 2, Alice's task runs at most twice, and Bob's task then runs.
# Seen:     each claim increments the attempts, but they are compared with the limit only after a handler has failed.
#           If restarts take longer than ReleaseAfter, a single worker claims Alice's task first at every start, and
#           Bob's task never runs.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"syscall"
	"time"

	_ "github.com/mattn/go-sqlite3"
	"github.com/mikestefanello/backlite"
)

type Export struct{ Tenant string }

func (Export) Config() backlite.QueueConfig {
	return backlite.QueueConfig{Name: "exports", MaxAttempts: 2, Backoff: time.Millisecond}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// main gets a database, how Alice's export fails, and the number of this start.
func main() {
	file, fault, start := os.Args[1], os.Args[2], os.Args[3]
	db := must(sql.Open("sqlite3", file+"?_journal=WAL&_timeout=5000"))
	client := must(backlite.NewClient(backlite.ClientConfig{DB: db, NumWorkers: 1, ReleaseAfter: time.Second}))

	client.Register(backlite.NewQueue(func(_ context.Context, task Export) error {
		fmt.Println(task.Tenant)
		if task.Tenant != "alice" {
			return nil
		}

		// This stands in for the OOM killer.
		if fault == "kill" {
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
			time.Sleep(time.Minute)
		}
		return fmt.Errorf("the export is too large")
	}))

	if start == "1" {
		must(0, client.Install())
		must(client.Add(Export{"alice"}, Export{"bob"}).Save())
	}
	client.Start(context.Background())
	time.Sleep(2 * time.Second)
	client.Stop(context.Background())
}
GO
{
  go mod init finding &&
    go get github.com/mikestefanello/backlite@v0.6.0 github.com/mattn/go-sqlite3@v1.14.55 &&
    go build -tags libsqlite3 -o worker .
} >log 2>&1 || { cat log >&2; exit 1; }

seen=$(for fault in error kill; do
  for start in 1 2 3 4 5; do
    ./worker "$fault.db" "$fault" "$start" || (($? == 137)) || exit 1
    sleep 1.2
  done >runs 2>log
  echo "$fault, 5 starts: alice ran $(grep -c alice runs), bob ran $(grep -c bob runs)"
done) || { cat log >&2; exit 1; }
want='error, 5 starts: alice ran 2, bob ran 1
kill, 5 starts: alice ran 5, bob ran 0'

printf 'expected: alice ran 2, bob ran 1 in both cases\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
