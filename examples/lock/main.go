// Command lock prints labels in one process at a time. Start it several times, and stop the one that prints.
//
//	tenure dev
//	go run ./examples/lock
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path"
	"syscall"
	"time"

	"github.com/tenure-go/tenure/etcdstore/etcdenv"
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
	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	// A lock's key gets no prefix. Add it, so that staging and production each have a leader.
	key := path.Join(etcdenv.SettingsOf(etcd).Prefix, "labels/printer")

	return lease.Lead(ctx, etcd, key, func(ctx context.Context, _ *lease.Lock) error {
		return printLabels(ctx) // Only one process prints.
	}, nil)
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
