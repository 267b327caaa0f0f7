// Command tenants runs one loop for each tenant, and divides the tenants among its replicas. The tenants are the lines
// of tenants.txt, which may change while the program runs. docs/go/balancer.md explains the program.
//
//	tenure dev &
//	printf '%s\n' acme globex initech umbrella > tenants.txt
//	TENURE_METRICS_ADDR=localhost:9090 go run ./examples/tenants
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	// Serve the probes first, so that a pod that waits for etcd is not restarted.
	address := cmp.Or(os.Getenv("TENURE_METRICS_ADDR"), "localhost:0")
	probes, err := health.Listen(address, nil)
	if err != nil {
		return err
	}
	defer probes.Close()

	etcd, err := etcdenv.Connect(ctx, nil) // reads TENURE_ENDPOINTS
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	group := tenure.NewGroup("tenants", "sync")
	options := &balancer.Options{SourceInterval: 5 * time.Second, StallLimit: 30 * time.Second}
	member, err := balancer.New(etcd, group, listTenants, syncTenant, options)
	if err != nil {
		return err
	}

	if err := probes.Add("tenants", member); err != nil {
		return err
	}

	go refreshOnSignal(ctx, member) // optional, see below

	return member.Run(ctx)
}

// refreshOnSignal makes a replica read tenants.txt immediately when it gets SIGUSR1. A real service would call Refresh
// where it creates or deletes a tenant.
func refreshOnSignal(ctx context.Context, member *balancer.Member) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	defer signal.Stop(signals)

	for {
		select {
		case <-signals:
			member.Refresh()
		case <-ctx.Done():
			return
		}
	}
}

// listTenants returns the IDs of the partitions. A real service would query its database.
func listTenants(context.Context) ([]string, error) {
	text, err := os.ReadFile("tenants.txt")
	return strings.Fields(string(text)), err
}

// syncTenant runs for as long as this replica owns a tenant. It is restarted if it does not call Mark within the stall
// limit. A handler that has no position would call p.Mark(p.Position()) instead.
func syncTenant(ctx context.Context, p *balancer.Partition) error {
	for ctx.Err() == nil { // canceled when the tenant moves
		page := p.Position().SequenceNumber() + 1
		if err := syncPage(p.Owned(), p.ID(), page); err != nil {
			return err
		}

		p.Mark(tenure.At(page)) // the next owner continues after it
	}

	return nil
}

// syncPage stands for a second of real work. After a crash, the last few pages are synced again.
func syncPage(ctx context.Context, tenant string, page int64) error {
	response := time.After(time.Second)
	if tenant == "hung" {
		response = nil // This tenant's server never responds, to show the stall limit.
	}

	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-response:
		fmt.Println(tenant, "page", page)
		return nil
	}
}
