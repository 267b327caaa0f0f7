#!/usr/bin/env bash
# gue v5.8.0 (Go, a job queue on PostgreSQL) commits what a failed job has done in its transaction.
#
# Needs:    Debian 12, Go 1.26.
# Expected: a job moves 50 euros from one account to another, in the transaction that the package offers for that. The
#           first try fails after the first half, so PostgreSQL undoes it, and the second try moves the money.
# Seen:     one account loses 100 euros, and the other one gets 50. When a job returns an error, the package stores the
#           error in the same transaction, and commits it with all that the job has done until then.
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
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/vgarvardt/gue/v5"
	"github.com/vgarvardt/gue/v5/adapter/pgxv5"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// main gets the server's folder and the file with the package's tables.
func main() {
	ctx, stop := context.WithCancel(context.Background())
	pool := must(pgxpool.New(ctx, "user=postgres dbname=postgres host="+os.Args[1]))
	must(pool.Exec(ctx, string(must(os.ReadFile(os.Args[2])))))
	must(pool.Exec(ctx, "CREATE TABLE accounts (owner text, euros int)"))
	must(pool.Exec(ctx, "INSERT INTO accounts VALUES ('Ann', 100), ('Ben', 0)"))

	tries := 0
	transfer := func(ctx context.Context, job *gue.Job) error {
		tries++
		if _, err := job.Tx().Exec(ctx, "UPDATE accounts SET euros = euros - 50 WHERE owner = 'Ann'"); err != nil {
			return err
		}
		if tries == 1 {
			return errors.New("the bank's service is away")
		}
		_, err := job.Tx().Exec(ctx, "UPDATE accounts SET euros = euros + 50 WHERE owner = 'Ben'")
		return err
	}
	client := must(gue.NewClient(pgxv5.NewConnPool(pool)))
	jobs := gue.WorkMap{"transfer": transfer}
	worker := must(gue.NewWorker(client, jobs, gue.WithWorkerPollInterval(100*time.Millisecond)))
	must(0, client.Enqueue(ctx, &gue.Job{Type: "transfer"}))
	go worker.Run(ctx)

	for waiting := 1; waiting > 0; time.Sleep(100 * time.Millisecond) {
		must(0, pool.QueryRow(ctx, "SELECT count(*) FROM gue_jobs").Scan(&waiting))
	}
	stop()
	var ann, ben int
	balance := "SELECT sum(euros) FILTER (WHERE owner = 'Ann'), sum(euros) FILTER (WHERE owner = 'Ben') FROM accounts"
	must(0, pool.QueryRow(context.Background(), balance).Scan(&ann, &ben))
	fmt.Printf("after %d tries, Ann has %d euros and Ben %d\n", tries, ann, ben)
}
GO
{
  go mod init finding && go get github.com/vgarvardt/gue/v5@v5.8.0 github.com/jackc/pgx/v5@v5.7.2 && go build -o main .
} 2>log || { cat log >&2; exit 1; }

start_postgres

seen=$(./main "$dir/data" "$(go list -m -f '{{.Dir}}' github.com/vgarvardt/gue/v5)/migrations/schema.sql")
want='after 2 tries, Ann has 0 euros and Ben 50'

printf 'expected: after 2 tries, Ann has 50 euros and Ben 50\nseen:     %s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
