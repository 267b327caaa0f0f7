package leaserpc

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

// A request is copied if it has taken copyFactor times as long as expected, and at least minCopyDelay.
const (
	minCopyDelay = 250 * time.Millisecond
	copyFactor   = 8
)

// HedgeDivisor defines when a request for a lease is late: after TTL/HedgeDivisor.
const HedgeDivisor = 12

// hedging tells a hung node from a slow cluster. With a hung node, one request takes far longer than recent ones did,
// and a copy gets a quick response. In a slow cluster, copies would only add to the load. So a fixed delay would not
// do: on an overloaded etcd all reads exceed it, and with their copies a fleet never recovers.
type hedging struct {
	// How long the last two reads took, or the grant before them. Both kinds wait behind the writes of all clients.
	latest, previous atomic.Int64

	// These are set while a hedged request is in flight. If the next attempt finds one set, the copies have not been
	// answered either, and it sends none.
	isReading atomic.Bool
	renewing  sync.Map // a set of lease IDs, because a term and its holdover are renewed concurrently
}

// observeGrant starts over. If etcd's overload has cost the previous lease, the reads before that say nothing.
func (h *hedging) observeGrant(took time.Duration) {
	h.latest.Store(int64(took))
	h.previous.Store(int64(took))
}

func (h *hedging) observeRead(took time.Duration) { h.previous.Store(h.latest.Swap(int64(took))) }

// awaitCopies waits until a request that has just been sent should be copied, or ctx is canceled.
func (h *hedging) awaitCopies(ctx context.Context, slack time.Duration) error {
	// A single slow read, as during an election, must not leave the next renewal without copies.
	expected := time.Duration(min(h.latest.Load(), h.previous.Load()))

	return retry.Sleep(ctx, max(minCopyDelay, slack, copyFactor*expected))
}

// copiesOfWrite returns the awaitCopies of a write for a lease of this TTL. Each copy is a Raft entry, so unlike that
// of a renewal, it does not come earlier when little trust is left.
func (h *hedging) copiesOfWrite(ttl time.Duration) func(context.Context) error {
	return func(ctx context.Context) error { return h.awaitCopies(ctx, ttl/HedgeDivisor) }
}
