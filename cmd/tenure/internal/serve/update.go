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

// hold queues a checkpoint until [session.startHeld].
func (s *session) hold(id jsontext.Value, p updateParams) {
	c := p.Checkpoint
	at := partition{s.client.group(c.group), c.PartitionID}
	u := &update{
		id: id, timeout: p.duration(), previous: s.lastUpdates[at], done: make(chan struct{}),
		at: record.WithNullable(tenure.Checkpoint{
			Group: at.group, PartitionID: at.id,
		}, (*int64)(c.SequenceNumber), c.Offset),
	}

	s.lastUpdates[at], s.held = u.done, append(s.held, u)
}

// startHeld starts the queued checkpoints together, so that the store can batch them. Otherwise the first ones would be
// in flight before the last ones are decoded.
func (s *session) startHeld(ctx context.Context) {
	for rest := s.held; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].timeout == rest[0].timeout {
			n++
		}

		s.startUpdates(ctx, rest[:n])
		rest = rest[n:]
	}

	clear(s.held)
	s.held = s.held[:0]
}

// sharedTimeout is the timeout of several calls. A timer per call would add 5% to each call's CPU time.
type sharedTimeout struct {
	calls  atomic.Int64 // still running
	cancel context.CancelFunc
}

// startUpdates starts calls with the same timeout.
func (s *session) startUpdates(ctx context.Context, updates []*update) {
	var timeout sharedTimeout
	timeout.calls.Store(int64(len(updates)))
	ctx, timeout.cancel = context.WithTimeout(ctx, updates[0].timeout)
	for _, u := range updates {
		s.calls.start(func() {
			s.updateInOrder(ctx, u)
			if timeout.calls.Add(-1) == 0 {
				timeout.cancel()
			}
		})
	}
}

// updateInOrder writes a checkpoint after all earlier ones of the partition have been stored or rejected, and responds.
func (s *session) updateInOrder(ctx context.Context, u *update) {
	if u.previous != nil {
		select {
		case <-u.previous:
		case <-ctx.Done():
			s.respond(u.id, nil, unavailable.failf("an earlier checkpoint of the partition is still being written"))

			// The next checkpoint must not overtake that one either.
			<-u.previous
			close(u.done)
			return
		}
	}

	s.answer(u.id, func() (any, error) {
		defer close(u.done)

		return empty{}, s.client.update(ctx, u.at)
	})
}
