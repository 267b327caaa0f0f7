package simulation

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/retry"
)

// The rules for RunToEnd.

// If RunToEnd returns nil, each event from before the call has been settled, or was not owed.
func (m *member) endsAreReached(earlier []*event) {
	// These steps make a settled event pending again, or hide a partition from the call.
	if m.process.w.scenario.has("reset", "restore etcd", "unlist") {
		return
	}

	for _, e := range earlier {
		m.expectf(!e.isOwed() || (e.log.hasSnapshots() && e.log.covers(e)), "%v of %v is pending", e, e.log.p)
	}
}

// It fails only if it is canceled, a partition was truncated or recreated, or the broker has answered its first request
// with an error that is not transient.
func (c *toEnd) earlyEndsHaveCause(ctx context.Context, err error) {
	partitions := c.m.group.partitions
	_, isTruncated := errors.AsType[*consumer.TruncatedError](err)

	var hasCause bool
	switch {
	case errors.Is(err, context.Canceled) && ctx.Err() != nil:
		hasCause = true
	case isTruncated:
		hasCause = slices.ContainsFunc(partitions, func(p *partition) bool { return p.log.truncatedAt > 0 })
	case errors.Is(err, errFault) && c.m.joinedAt == 0:
		class, _ := retry.ClassOf(err)
		hasCause = class != retry.Transient
	default:
		hasCause = slices.ContainsFunc(partitions, c.wasRecreated)
	}

	c.m.expectf(hasCause, "RunToEnd returns %v", err)
}

// It returns once the stored checkpoints are at the ends that it was given. That may take a retry, a read, a drain, and
// 30 s for the bounds that confirm the checkpoints.
func (c *toEnd) reachedEndsReturn() {
	m, w := c.m, c.m.process.w
	if !m.hasReturned && !m.process.isDead() && !slices.ContainsFunc(m.group.partitions, c.mayAwait) {
		m.expectf(w.within(w.drainTimeout()+45*time.Second, c, false), "RunToEnd goes on at the end")
	}
}

// If it gets the bounds of a partition that was truncated at the call, it pauses that, although it is not the owner.
func (c *toEnd) truncatedEndsPause(truncated []*partition, began time.Duration) {
	for _, p := range truncated {
		if _, wasTold := c.ends[p.id]; wasTold && p.group.w.reachesEtcd(began) && !c.m.process.isDead() {
			isPaused := !p.lacksPause() || p.log.pausedAt >= began
			p.expectf(isPaused, "%v has not paused it", c.m)
		}
	}
}
