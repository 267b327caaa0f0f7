#!/usr/bin/env bash
# gocron-etcd-elector v1.0.1 (Go, leader election for gocron's schedulers) keeps a leader that has lost etcd, beside the
# new one.
#
# Needs:    Go 1.26.
# Expected: only the leader runs jobs, as gocron's documentation says. A leader that has not reached etcd for its TTL
#           steps down, because etcd then lets another be elected.
# Seen:     it stays the leader while the network loses its packets. The elector sees that its session has ended, but
#           first asks etcd for a new one, and steps down only after that. Meanwhile, both schedulers run every job.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
# With -trimpath, a second run need not compile etcd again.
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw -trimpath' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"sync"
	"time"

	elector "github.com/go-co-op/gocron-etcd-elector"
	"go.etcd.io/etcd/server/v3/embed"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// network is locked while worker-1 is cut off: what it and etcd send each other does not arrive.
var network sync.RWMutex

func forward(from, to net.Conn) {
	buffer := make([]byte, 64<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		network.RLock()
		to.Write(buffer[:n])
		network.RUnlock()
	}
}

func proxy(etcd string) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for {
			client := must(listener.Accept())
			server := must(net.Dial("tcp", etcd))
			go forward(client, server)
			go forward(server, client)
		}
	}()
	return listener.Addr().String()
}

func main() {
	config := embed.NewConfig()
	config.Dir, config.LogLevel = "data", "error"
	anyPort := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	config.ListenClientUrls, config.AdvertiseClientUrls = anyPort, anyPort
	config.ListenPeerUrls, config.AdvertisePeerUrls = anyPort, anyPort
	config.InitialCluster = config.InitialClusterFromName(config.Name)
	server := must(embed.StartEtcd(config))
	<-server.Server.ReadyNotify()
	etcd := server.Clients[0].Addr().String()

	ctx := context.Background()
	start := func(endpoint string) *elector.Elector {
		config := elector.Config{Endpoints: []string{endpoint}, DialTimeout: 3 * time.Second}
		worker := must(elector.NewElector(ctx, config, elector.WithTTL(3)))
		go worker.Start("/jobs")
		time.Sleep(2 * time.Second)
		return worker
	}
	worker1, worker2 := start(proxy(etcd)), start(etcd)
	report := func(event string) {
		fmt.Printf("%s: worker-1 leads: %t, worker-2 leads: %t\n",
			event, worker1.IsLeader(ctx) == nil, worker2.IsLeader(ctx) == nil)
	}

	report("both reach etcd")
	network.Lock()
	time.Sleep(9 * time.Second)
	report("worker-1 has not reached etcd for three times its TTL")
	network.Unlock()
	time.Sleep(3 * time.Second)
	report("both reach etcd again")
}
GO
{
  go mod init finding && go get github.com/go-co-op/gocron-etcd-elector@v1.0.1 go.etcd.io/etcd/server/v3@v3.7.3
} 2>log || { cat log >&2; exit 1; }
seen=$(go run . 2>log) || { cat log >&2; exit 1; }
want='both reach etcd: worker-1 leads: true, worker-2 leads: false
worker-1 has not reached etcd for three times its TTL: worker-1 leads: true, worker-2 leads: true
both reach etcd again: worker-1 leads: false, worker-2 leads: true'

printf 'expected: one leads at any time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
