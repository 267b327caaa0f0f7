package balancer

import (
	"cmp"
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

// claimPacing limits how often the member sends claims, and how many.
//
// Claims are sent in batches, and each batch waits for the results of the previous one. A claim that loses or fails is
// retried when the group changes, and otherwise after a backoff, which grows from minRetryPause to maxRetryPause until
// the member wins a claim.
type claimPacing struct {
	inFlight int // batches in progress
	backoff  *retry.Backoff

	// The latest batch, if it has left claims for the next one. Otherwise both are zero.
	lastSize      int
	lastPartition string
}

func newClaimPacing() claimPacing {
	return claimPacing{backoff: retry.NewBackoff(minRetryPause, maxRetryPause)}
}

const (
	minRetryPause = time.Second
	maxRetryPause = 15 * time.Second
)

const (
	// batchesPerTTL sets how long a batch should take. Handlers stop if a renewal takes about half of the TTL, and a
	// renewal can wait for two batches.
	batchesPerTTL = 8

	// minBatch is the number of claims that cost etcd about as much as any other small request.
	minBatch = 4

	// maxBatches is how many batches a whole assignment takes at most. If etcd is slow because of its disk or its
	// distance, smaller batches are no faster, and a member with thousands of partitions would need minutes.
	maxBatches = 16
)

// nextBatch returns the claims to send now. due is ordered by partition, assigned is the size of the assignment, and
// latency is that of etcd's latest response.
//
// The read that confirms a renewal waits for all writes that etcd has accepted. If a whole fleet sent all its claims to
// a slow etcd, its renewals would be late, and it would have to claim everything again under new leases. So each batch
// grows or shrinks by as much as the previous request was faster or slower than it should be.
//
// Longer timeouts or a second connection for renewals would not help, because the queue is in etcd.
func (p *claimPacing) nextBatch(due []claim, assigned int, ttl, latency time.Duration) []claim {
	growth := float64(ttl/batchesPerTTL) / float64(max(latency, time.Microsecond))
	affordable := growth * float64(max(p.lastSize, minBatch))
	smallest := max(minBatch, (assigned+maxBatches-1)/maxBatches)
	size := max(smallest, int(min(affordable, float64(len(due)))))

	if size >= len(due) {
		p.lastSize = 0
		p.lastPartition = ""

		return due
	}

	// If each batch began with the first partition, a few whose claims keep losing could hold up all the others.
	next, found := slices.BinarySearchFunc(due, p.lastPartition, func(c claim, id string) int {
		return cmp.Compare(c.slot.id, id)
	})
	if found {
		next++
	}

	batch := slices.Concat(due[next:], due[:next])[:size]
	p.lastSize = size
	p.lastPartition = batch[size-1].slot.id

	return batch
}
