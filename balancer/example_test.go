package balancer_test

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A process handles its share of the partitions until it is stopped. Start any number of processes: when one releases a
// partition, the next owner resumes after the last event handled.
func Example() {
	client, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: your etcd
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = client.Close() }()

	group := tenure.NewGroup("orders", "billing")
	var stop context.CancelFunc
	count := func(ctx context.Context, p *balancer.Partition) error {
		for ctx.Err() == nil { // canceled when the partition moves, or the program stops
			next := p.Position().SequenceNumber() + 1
			fmt.Printf("partition %s: event %d\n", p.ID(), next)
			p.Mark(tenure.At(next))
			if next%2 == 1 {
				stop() // in a program: SIGTERM
				<-ctx.Done()
			}
		}
		return nil
	}
	for range 2 { // The second member resumes after the last mark of the first.
		member, err := balancer.New(client, group, balancer.Fixed("0"), count, nil)
		if err != nil {
			log.Panic(err)
		}
		var ctx context.Context
		ctx, stop = context.WithCancel(context.Background()) // in a program: signal.NotifyContext
		fmt.Println("stopped:", member.Run(ctx))
		stop()
	}
	// Output:
	// partition 0: event 0
	// partition 0: event 1
	// stopped: <nil>
	// partition 0: event 2
	// partition 0: event 3
	// stopped: <nil>
}
