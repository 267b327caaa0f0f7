#!/usr/bin/env bash
# r3labs/sse v2.10.0 (Go, server-sent events) repeats and loses events when a client connects again.
#
# Needs:    Go 1.26.
# Expected: the client names the last event that it has received, and the server sends all later ones once. Events have
#           the IDs that the application gives them, so that also works after a restart of the server.
# Seen:     the server sends the last event again. It also replaces the IDs by its own count, which begins at 0 in each
#           process. So after a restart, new events seem older than the one that the client names, and it never gets
#           those from before its return.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"time"

	"github.com/r3labs/sse/v2"
)

func main() {
	var current atomic.Pointer[sse.Server]
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		current.Load().ServeHTTP(w, r)
	}))
	connected := make(chan string)
	start := func() { // As a new process does.
		server := sse.NewWithCallback(func(id string, _ *sse.Subscriber) { connected <- id }, nil)
		server.CreateStream("orders")
		current.Store(server)
	}
	publish := func(id int) {
		current.Load().Publish("orders", &sse.Event{ID: fmt.Append(nil, id), Data: fmt.Appendf(nil, "order-%d", id)})
	}

	start()
	go sse.NewClient(web.URL).Subscribe("orders", func(event *sse.Event) { fmt.Printf("received %s\n", event.Data) })
	<-connected
	publish(101)
	publish(102)
	publish(103)
	time.Sleep(3 * time.Second)

	fmt.Println("the connection breaks")
	web.CloseClientConnections()
	<-connected
	publish(104)
	time.Sleep(3 * time.Second)

	fmt.Println("the server restarts, and publishes order-105 and order-106 before the client is back")
	start()
	publish(105)
	publish(106)
	web.CloseClientConnections()
	<-connected
	publish(107)
	time.Sleep(3 * time.Second)
}
GO
{
  go mod init finding && go get github.com/r3labs/sse/v2@v2.10.0
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='received order-101
received order-102
received order-103
the connection breaks
received order-103
received order-104
the server restarts, and publishes order-105 and order-106 before the client is back
received order-107'

printf 'expected: each order from 101 to 107 is received once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
