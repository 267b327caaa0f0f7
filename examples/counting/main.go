// Command counting runs a counter for each of its partitions. Start it several times: the processes share the
// partitions. When a partition moves, its next owner continues with the next number.
//
//	tenure dev
//	go run ./examples/counting
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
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

	group := tenure.NewGroup("orders", "counting")
	member, err := balancer.New(etcd, group, balancer.Fixed("0", "1", "2", "3"), count, nil)
	if err != nil {
		return err
	}
	return member.Run(ctx)
}

func count(ctx context.Context, p *balancer.Partition) error {
	for ctx.Err() == nil { // ctx is canceled when the partition moves or the program stops.
		n := p.Position().SequenceNumber() + 1
		fmt.Println("partition", p.ID(), "event", n)
		if err := p.Checkpoint(tenure.At(n)); err != nil { // p.Mark is cheaper, but is stored only every 5 s.
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	return nil
}
