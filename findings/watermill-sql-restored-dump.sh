#!/usr/bin/env bash
# watermill-sql v4.1.2 (Go, messages in PostgreSQL) skips new messages after its database has moved to a new server.
#
# Needs:    Debian 12, Go 1.26.
# Expected: pg_dump copies the messages, their sequence and the group's offset, so the group resumes where it stopped.
# Seen:     the group's position also contains a transaction ID, which is compared before the offset. A dump does not
#           copy the server's transaction counter, so new messages get lower IDs, and count as already handled. There
#           is no error. Delivery resumes once the new server has run as many transactions as the old one, and the
#           messages until then are never delivered.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// main publishes the orders in its arguments, and prints those that the group receives.
func main() {
	db, err := sql.Open("pgx", "user=postgres host="+os.Args[1])
	must(err)
	logger := watermill.NewSlogLogger(slog.New(slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{Level: slog.LevelWarn})))
	subscriber, err := wsql.NewSubscriber(wsql.BeginnerFromStdSQL(db), wsql.SubscriberConfig{
		ConsumerGroup:    "shipping",
		SchemaAdapter:    wsql.DefaultPostgreSQLSchema{},
		OffsetsAdapter:   wsql.DefaultPostgreSQLOffsetsAdapter{},
		InitializeSchema: true,
	}, logger)
	must(err)
	messages, err := subscriber.Subscribe(context.Background(), "orders")
	must(err)

	config := wsql.PublisherConfig{SchemaAdapter: wsql.DefaultPostgreSQLSchema{}}
	publisher, err := wsql.NewPublisher(wsql.BeginnerFromStdSQL(db), config, logger)
	must(err)
	for _, order := range os.Args[2:] {
		must(publisher.Publish("orders", message.NewMessage(watermill.NewUUID(), []byte(order))))
	}

	var received []string
	for {
		select {
		case m := <-messages:
			received = append(received, string(m.Payload))
			m.Ack()
		case <-time.After(5 * time.Second):
			fmt.Printf("sent %v, received %v\n", os.Args[2:], received)
			return
		}
	}
}
GO
{
  go mod init finding && go get github.com/ThreeDotsLabs/watermill-sql/v4@v4.1.2 && go build -o main .
} 2>log || { cat log >&2; exit 1; }

chmod 755 .
mkdir old new
cd old && start_postgres
cd ../new && start_postgres
apt-get download postgresql-client-15 libreadline8 >download 2>&1 || { cat download >&2; exit 1; }
for package in postgresql-client-15_*.deb libreadline8_*.deb; do dpkg-deb -x "$package" .; done
cd ..

client() {
  local machine
  machine=$(uname -m)-linux-gnu
  LD_LIBRARY_PATH=$dir/new/lib/$machine:$dir/new/usr/lib/$machine \
    "new/usr/lib/postgresql/15/bin/$1" -U postgres -h "$dir/$2/data" "${@:3}"
}
other_transactions() {
  client psql "$1" -Xqc "DO 'BEGIN FOR i IN 1..$2 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END'"
}

# The old server has been in use for a while.
other_transactions old 1000
seen="old server: $(./main "$dir/old/data" 1 2)"

# The service is stopped, and the database moves.
client pg_dump old | client psql new -Xq -v ON_ERROR_STOP=1 >/dev/null
seen+=$'\n'"new server: $(./main "$dir/new/data" 3 4)"

# The new server's counter passes the old one's.
other_transactions new 2000
seen+=$'\n'"2000 transactions later: $(./main "$dir/new/data" 5 6)"

want='old server: sent [1 2], received [1 2]
new server: sent [3 4], received []
2000 transactions later: sent [5 6], received [5 6]'

printf 'expected: all six orders are received\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
