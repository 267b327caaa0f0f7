package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// All partitions feed one goroutine, which inserts their events together and then acknowledges them. It does so once a
// minute, and whenever a partition moves.
//
//nolint:gocognit // The documentation would not show a helper.
func ExampleLoop() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	// The queue has no buffer, so a request to flush cannot overtake its events. It is closed only after Run has returned,
	// because a shutdown waits for the acknowledgements.
	queue := make(chan consumer.Received[string])
	flush := make(chan struct{}, 1)
	defer close(queue)

	go func() {
		var batch []consumer.Received[string]
		minutes := time.Tick(time.Minute)

		for {
			select {
			case e, isOpen := <-queue:
				if !isOpen {
					return
				}

				if e.Value == "rice" {
					stop()
				}

				if batch = append(batch, e); len(batch) < 10_000 {
					continue
				}
			case <-minutes:
			case <-flush:
			}

			for _, e := range batch {
				// Otherwise the partition was lost or has restarted, and the event will come again.
				if e.Context().Err() == nil {
					fmt.Println("inserted", e.Value)
					e.Ack()
				}
			}

			batch = nil
		}
	}()

	handler := consumer.Loop(3*time.Minute, func(ctx context.Context, r *consumer.Receiver[string]) error {
		for {
			events, err := r.Receive(ctx, 100)
			if err != nil {
				// After ErrClosed, the consumer waits for the remaining acknowledgements. Do not make it wait for a timer.
				select {
				case flush <- struct{}{}:
				default: // Another partition has already asked.
				}

				return err
			}

			for _, e := range events {
				select {
				case queue <- e: // Another goroutine calls e.Ack.
				case <-ctx.Done():
					return ctx.Err()
				}
			}
		}
	})

	consumeWords(ctx, "warehouse", handler, new(consumer.Options), "tea", "milk", "rice")
	// Output:
	// inserted tea
	// inserted milk
	// inserted rice
}

// A partition counts letters in memory. It saves a snapshot on a timer and before it moves, and resumes from that.
func ExampleReceiver_StartAfter() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	type snapshot struct {
		Letters    int
		Rejected   []string
		Last       int64 // -1 before the first event
		Generation string
	}

	// A real store would have one for each partition, and would reject a save with an outdated Partition.FencingToken.
	saved := snapshot{Letters: len("tea"), Last: 0}

	count := consumer.Loop(5*time.Minute, func(ctx context.Context, r *consumer.Receiver[string]) error {
		state := saved
		if err := r.StartAfter(tenure.At(state.Last).WithGeneration(state.Generation)); err != nil {
			return err
		}

		for {
			period, cancel := context.WithTimeout(ctx, time.Minute)

			var err error
			for err == nil {
				var events []consumer.Received[string]
				events, err = r.Receive(period, 100)

				for _, e := range events {
					state.Last = e.Position.SequenceNumber()
					state.Generation = e.Position.Generation()

					// The snapshot may pass this event before the consumer has skipped it, so it keeps a copy.
					if strings.ContainsAny(e.Value, "0123456789") {
						state.Rejected = append(state.Rejected, e.Value)
						e.Nack(tenure.Permanent(errors.New("not a word")))

						continue
					}

					state.Letters += len(e.Value)
					if e.Value == "rice" {
						stop()
					}
				}
			}

			cancel()

			// If the partition is lost, its next owner may have saved a later snapshot.
			if ctx.Err() != nil {
				return err
			}

			// If a real save fails, it is best to keep counting, and to try again after the next period.
			saved = state
			r.AckAll()

			if !errors.Is(err, context.DeadlineExceeded) {
				return err
			}
		}
	})

	consumeWords(ctx, "letters", count, new(consumer.Options), "tea", "milk", "42", "rice")
	fmt.Println(saved.Letters, "letters up to event", saved.Last, "without", saved.Rejected)
	// Output:
	// 11 letters up to event 3 without [42]
}
