package consumer_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// This file has typical functions of a Loop.

type loopFunc = func(context.Context, *receiver) error

// inserting is a warehouse that inserts up to 10,000 rows at a time. It passes the errors of judge to Nack.
func (w *world) inserting(judge func(n int64) error) loopFunc {
	return inBatchesOf(10_000, func(events []received) {
		for _, e := range events {
			if err := judge(e.Value); err != nil {
				e.Nack(err)
				continue
			}

			_ = w.record(w.ctx, []event{e.Event})
			e.Ack()
		}
	})
}

// inBatchesOf passes on the events of each Receive.
func inBatchesOf(limit int, handle func([]received)) loopFunc {
	return func(ctx context.Context, r *receiver) error {
		for {
			events, err := r.Receive(ctx, limit)
			if err != nil {
				return err
			}

			handle(events)
		}
	}
}

// requesting sends the events of each Receive concurrently, and waits for all. i is an event's index among them.
func requesting(limit int, send func(i int, e received)) loopFunc {
	return inBatchesOf(limit, func(events []received) {
		var requests sync.WaitGroup
		for i, e := range events {
			requests.Go(func() { send(i, e) })
		}

		requests.Wait()
	})
}

// flushing is an archive. It passes each event to take, and calls flush and AckAll once a period, and at a drain.
func flushing(period time.Duration, take func(received), flush func()) loopFunc {
	collect := inBatchesOf(100, func(events []received) {
		for _, e := range events {
			take(e)
		}
	})

	return func(ctx context.Context, r *receiver) error {
		for {
			timer, cancel := context.WithTimeout(ctx, period)
			err := collect(timer, r)
			cancel()

			if ctx.Err() != nil {
				return err
			}

			flush()
			r.AckAll()

			if !errors.Is(err, context.DeadlineExceeded) {
				return err
			}
		}
	}
}

// deadLetterIn returns an OnSkip that takes some time.
func deadLetterIn(d time.Duration) func(context.Context, event, error) error {
	return func(context.Context, event, error) error {
		pass(d)
		return nil
	}
}

// orders are those in which a destination may respond, see [world.inOrder].
var orders = []string{"ascending", "descending", "random"}

// inOrder returns the numbers below n in one of the orders.
func (w *world) inOrder(order string, n int) []int {
	numbers := w.random.Perm(n)
	if order != "random" {
		slices.Sort(numbers)
	}

	if order == "descending" {
		slices.Reverse(numbers)
	}

	return numbers
}
