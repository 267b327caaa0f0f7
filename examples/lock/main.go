// Command lock prints labels in one process at a time. Start it several times, and stop the one that prints.
//
//	tenure dev
//	go run ./examples/lock
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/lease"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(cmp.Or(os.Getenv("TENURE_ENDPOINTS"), "localhost:2379"), ","),
		DialKeepAliveTime:    10 * time.Second, // detects dead connections
		DialKeepAliveTimeout: 10 * time.Second,
		DialOptions:          lease.DialOptions(),
		Logger:               zap.NewNop(), // Tenure logs the errors.
	})
	if err != nil {
		return fmt.Errorf("make the etcd client: %w", err)
	}
	defer func() { _ = etcd.Close() }()

	err = lease.Lead(ctx, etcd, "/labels/printer", func(ctx context.Context, _ *lease.Lock) error {
		return printLabels(ctx) // Only one process prints.
	}, nil)
	if ctx.Err() != nil {
		return nil // Ctrl-C is no error.
	}
	return err
}

func printLabels(ctx context.Context) error {
	for n := 1; ; n++ {
		select {
		case <-ctx.Done(): // Another process may print soon.
			return context.Cause(ctx)
		case <-time.After(time.Second):
			fmt.Println("label", n)
		}
	}
}
