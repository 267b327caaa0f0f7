package sdkadapter

import (
	"context"
	"errors"
	"fmt"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/redact"
)

// checkpoint is a call of UpdateCheckpoint. The partition's handler stores it, in this run or in a later one, even if
// the call has stopped waiting. Only a later call replaces it.
type checkpoint struct {
	at     tenure.Position
	stored chan struct{}

	isUnknown bool // a write may have been applied; guarded by PartitionClient.mu
}

// UpdateCheckpoint stores the position of an event, after which the partition's next client starts. It returns nil only
// once etcd has stored it. While etcd is unavailable, it waits.
//
// Errors:
//   - ctx's error. If it also matches [tenure.ErrOutcomeUnknown], the Processor keeps trying to store the checkpoint.
//   - [tenure.ErrOwnershipLost] if the partition has gone. That error also wraps an [azeventhubs.Error] like that of
//     ReceiveEvents. Close the client, and keep running. No move among members causes it within the drain timeout, but
//     a frozen process, an outage, an operator or an SDK's own Processor in the group can.
//   - [tenure.ErrInvalidArgument] if event is nil.
func (c *PartitionClient) UpdateCheckpoint(
	ctx context.Context, event *azeventhubs.ReceivedEventData, _ *azeventhubs.UpdateCheckpointOptions,
) error {
	if event == nil {
		return &tenure.ArgumentError{Field: "event", Value: "nil", Want: "the last event that is handled"}
	}

	defer c.work.pause()()

	// Without taking turns, a call could be replaced while it waits, and would never learn its result.
	if !send(ctx, c.checkpointing, struct{}{}, nil) {
		return ctx.Err()
	}

	defer func() { <-c.checkpointing }()

	wanted := c.want(c.positionOf(event))

	select {
	case <-wanted.stored:
	case <-c.storing.Done():
	case <-ctx.Done():
	}

	switch {
	case isDone(wanted.stored):
		return nil
	case c.storing.Err() != nil:
		return c.rejection(wanted)
	}

	return fmt.Errorf("%w: %w", tenure.ErrOutcomeUnknown, ctx.Err())
}

// want makes a checkpoint the pending one.
func (c *PartitionClient) want(at tenure.Position) *checkpoint {
	c.mu.Lock()
	defer c.mu.Unlock()

	if at == c.received {
		c.batch = batch{}
	}

	c.pending = &checkpoint{at: at, stored: make(chan struct{})}
	c.notify()

	return c.pending
}

func (c *PartitionClient) hasPending() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.pending != nil
}

// rejection returns the error of a checkpoint whose client has ended.
func (c *PartitionClient) rejection(wanted *checkpoint) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	// The reason is not wrapped. A program must not take it for the cancellation of its own context. The text of the
	// SDK's error is omitted, because it would call even a stall normal.
	err := fmt.Errorf("%w: checkpoint of partition %s: %s; %w", tenure.ErrOwnershipLost, c.id,
		context.Cause(c.storing).Error(), redact.Unquoted("close its client instead of exiting", c.settings.moveErr))

	if wanted.isUnknown {
		return fmt.Errorf("%w: %w", tenure.ErrOutcomeUnknown, err)
	}

	return err
}

// storePending writes the pending checkpoint, if there is one. If that fails, the run is over.
func (c *PartitionClient) storePending(run *driver.Run) {
	wanted, progress := c.beginWrite()
	if wanted == nil {
		return
	}

	err := run.Flush(func() driver.Progress { return progress })
	if err == nil {
		run.Succeeded()
		close(wanted.stored)
	}

	c.endWrite(wanted, err)

	// No later run could store it either.
	if errors.Is(err, tenure.ErrInvalidArgument) {
		c.end(err)
	}
}

func (c *PartitionClient) beginWrite() (*checkpoint, driver.Progress) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.pending == nil || c.storing.Err() != nil {
		return nil, driver.Progress{}
	}

	c.sent = driver.Progress{Position: c.pending.at}
	c.sent.State.Ahead = driver.ListAfter(c.pending.at, c.handled)

	return c.pending, c.sent
}

func (c *PartitionClient) endWrite(wanted *checkpoint, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	wanted.isUnknown = wanted.isUnknown || errors.Is(err, tenure.ErrOutcomeUnknown)
	if err == nil && c.pending == wanted {
		c.pending = nil
	}
}

// storeUntil stores the program's checkpoints until done is closed, and then the last one. It reports false if the run
// is over.
func (c *PartitionClient) storeUntil(run *driver.Run, done <-chan struct{}, failures *runFailures) bool {
	for {
		// This is read first, so that a checkpoint that precedes it is not missed.
		isLast := isDone(done)

		c.storePending(run)
		failures.checkProgress(c)

		if run.Owned.Err() != nil || isLast {
			return run.Owned.Err() == nil
		}

		select {
		case <-c.changed:
		case <-done:
		case <-run.Owned.Done():
		}
	}
}
