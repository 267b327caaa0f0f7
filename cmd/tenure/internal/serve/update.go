package serve

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// update is a call of methodUpdate.
type update struct {
	id      jsontext.Value
	at      tenure.Checkpoint
	timeout time.Duration

	previous <-chan struct{} // done of the partition's previous update; nil for the first
	done     chan struct{}   // closed when this checkpoint and all earlier ones have been stored or rejected
}

// hold queues a checkpoint until [rpcConnection.startHeld].
func (c *rpcConnection) hold(id jsontext.Value, p updateParams) {
	cp := p.Checkpoint
	at := partition{group: c.client.group(cp.group), id: cp.PartitionID}
	named := tenure.Checkpoint{Group: at.group, PartitionID: at.id}

	u := &update{
		id:       id,
		at:       record.WithNullable(named, (*int64)(cp.SequenceNumber), cp.Offset),
		timeout:  p.duration(),
		previous: c.lastUpdates[at],
		done:     make(chan struct{}),
	}

	c.lastUpdates[at] = u.done
	c.held = append(c.held, u)
}

// startHeld starts the queued checkpoints together, so that the store can batch them. Otherwise the first ones would be
// in flight before the last ones are decoded.
func (c *rpcConnection) startHeld(ctx context.Context) {
	// Neighbors with the same timeout share a timer.
	for rest := c.held; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].timeout == rest[0].timeout {
			n++
		}

		c.startUpdates(ctx, rest[:n])
		rest = rest[n:]
	}

	clear(c.held)
	c.held = c.held[:0]
}

// sharedTimeout is the timeout of several calls. A timer per call would add 5% to each call's CPU time.
type sharedTimeout struct {
	calls  atomic.Int64 // still running
	cancel context.CancelFunc
}

// startUpdates starts calls with the same timeout.
func (c *rpcConnection) startUpdates(ctx context.Context, updates []*update) {
	var timeout sharedTimeout
	timeout.calls.Store(int64(len(updates)))
	ctx, timeout.cancel = context.WithTimeout(ctx, updates[0].timeout)

	for _, u := range updates {
		c.calls.start(func() {
			c.updateInOrder(ctx, u)
			if timeout.calls.Add(-1) == 0 {
				timeout.cancel()
			}
		})
	}
}

// updateInOrder writes a checkpoint after all earlier ones of the partition have been stored or rejected, and responds.
func (c *rpcConnection) updateInOrder(ctx context.Context, u *update) {
	if u.previous != nil {
		select {
		case <-u.previous:
		case <-ctx.Done():
			c.respond(u.id, nil, unavailable.failf("an earlier checkpoint of the partition is still being written"))

			// The next checkpoint waits only for this one. If we closed done now, it could be stored before the earlier one,
			// which would then move the position back.
			<-u.previous
			close(u.done)
			return
		}
	}

	c.callAndRespond(u.id, func() (any, error) {
		defer close(u.done)

		return empty{}, c.client.update(ctx, u.at)
	})
}
