package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/tenure-go/tenure"
)

// Sink holds the state of one owned partition, such as an open file. Its methods are never called concurrently, so it
// does not work with [Options].Concurrency.
type Sink[T any] interface {
	// Write accepts one event. It is retried and skipped like a call of [Each], on the same sink, so it must not keep
	// an event for which it returns an error.
	Write(ctx context.Context, event Event[T]) error

	// Flush makes all written events durable. It is called before each checkpoint that covers new events: according to
	// CheckpointInterval and [Options].CheckpointCount, when an event fails, and at the end of a drain.
	//
	// If it fails, the partition restarts, and a new sink receives the events since the last checkpoint. No event is
	// skipped, so use [Batch] if a single event can cause the failure.
	Flush(ctx context.Context) error

	// Close is always called, and discards whatever was not flushed. Its error is only logged.
	Close() error
}

// Into returns a handler that opens a sink for each partition that the process acquires. The context passed to open is
// valid for the lifetime of the sink. If open fails, the partition restarts with exponential backoff.
func Into[T any](open func(ctx context.Context, p *Partition) (Sink[T], error)) Handler[T] {
	return Handler[T]{size: 1, openSink: open}
}

// intoSink delivers the partition's events to a new sink.
func (d *delivery[T]) intoSink() error {
	defer func() {
		if d.sink != nil {
			d.ownership.close("sink", d.sink.Close)
		}
	}()

	err := d.ownership.invoke("open the sink", func() error {
		sink, err := d.ownership.handler.openSink(d.owned, d.partition)
		switch {
		case err != nil:
			return err
		case sink == nil:
			return errors.New("got neither a sink nor an error")
		}

		d.sink = sink
		return nil
	})

	if err != nil {
		return err
	}

	return d.deliver(func(ctx context.Context, events []Event[T]) error { return d.sink.Write(ctx, events[0]) })
}

// flush makes the events written to the sink durable. No handler call runs concurrently.
func (d *delivery[T]) flush() error { return d.flushUnder(d.ownership.invoke, 0) }

// flushInCall is flush before a call is completed. That call is admitted and is being timed, so the flush must not
// wait in line. uncounted is the number of its events that the sink has accepted.
func (d *delivery[T]) flushInCall(uncounted int) error {
	return d.flushUnder(d.ownership.invokeAdmitted, uncounted)
}

// flushUnder calls the sink's Flush through invoke, unless there is nothing to flush, and marks the progress.
func (d *delivery[T]) flushUnder(invoke func(what string, f func() error) error, uncounted int) error {
	d.mu.Lock()
	events := d.progress.unflushed() + uncounted
	after := d.progress.latest.Position
	d.mu.Unlock()

	if events == 0 {
		return nil
	}

	if err := invoke("flush the sink", func() error { return d.sink.Flush(d.owned) }); err != nil {
		if after.IsZero() || after == tenure.Earliest() {
			return fmt.Errorf("the first %d events will be repeated: %w", events, err)
		}

		return fmt.Errorf("the %d events after %v will be repeated: %w", events, after, err)
	}

	d.mu.Lock()
	d.progress.durable = d.progress.handled
	d.progress.flushBy = time.Time{}
	d.mu.Unlock()

	d.mark()
	return nil
}
