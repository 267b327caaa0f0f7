package balancertest_test

import (
	"context"
	"fmt"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/balancertest"
)

// A partition resumes after order 41, processes two orders, and moves.
func Example() {
	orders := make(chan string)
	handle := func(ctx context.Context, p *balancer.Partition) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case order := <-orders:
				next := p.Position().SequenceNumber() + 1
				fmt.Printf("order %d: %s\n", next, order)
				p.Mark(tenure.At(next))
			}
		}
	}

	p := balancertest.NewPartition("7", &balancertest.Options{Start: tenure.At(41)})
	go func() {
		orders <- "two coffees"
		orders <- "a cake"
		p.Drain()
	}()
	fmt.Println("Run returns", p.Run(handle))
	fmt.Println("the next owner resumes after", p.Last())
	// Output:
	// order 42: two coffees
	// order 43: a cake
	// Run returns <nil>
	// the next owner resumes after sequence number 43
}
