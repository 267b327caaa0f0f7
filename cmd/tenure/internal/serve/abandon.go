package serve

import (
	"context"
	"time"

	"go.uber.org/zap"
)

// A Processor renews its ownerships by claiming them again in each round. If it stops renewing a partition while its
// lease is alive, it hangs, has exited without releasing the partition, or has stopped reading it after an error. Other
// clients never see such an ownership expire, so the client's own service releases it.
const (
	// abandonFactor raises the limit for clients with long rounds, to this multiple of their longest pause.
	abandonFactor = 3

	// maxPause caps the longest pause, so that one long hang does not disable the limit.
	maxPause = 2 * time.Minute

	// slowCall is the duration after which a listing or claim counts as having waited for etcd.
	slowCall = time.Second
)

// releaseAbandoned releases the partitions that the client has stopped renewing.
func (c *client) releaseAbandoned(ctx context.Context, log *zap.Logger) {
	released, err := c.release(ctx, func(claim *claimState) bool {
		return c.waiting == 0 && c.silence(claim) > c.silenceLimit()
	})
	if released > 0 {
		log.Warn("client stopped renewing partitions, released them", zap.Int("partitions", released), zap.Error(err))
	}
}

// beginWait records the start of a call to etcd. The client cannot renew while it waits for the response, so that time
// does not count as silence.
func (c *client) beginWait() (end func()) {
	began := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting++
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.waiting--; time.Since(began) > slowCall {
			c.waitedAt = time.Now()
		}
	}
}

// notePause records the time between two claims of a partition. The caller must hold the mutex.
func (c *client) notePause(previous *claimState) {
	pause := min(c.silence(previous), maxPause)
	if pause >= c.longestPause || time.Since(c.longestPauseAt) > c.silenceLimit() { // One hang must not count forever.
		c.longestPause, c.longestPauseAt = pause, time.Now()
	}
}

// silence returns how long the client has failed to renew a claim. The caller must hold the mutex.
func (c *client) silence(claim *claimState) time.Duration {
	return min(time.Since(claim.at), time.Since(c.waitedAt))
}

// silenceLimit returns the silence after which a partition is abandoned. The caller must hold the mutex.
func (c *client) silenceLimit() time.Duration {
	return max(c.abandonLimit, abandonFactor*c.longestPause)
}
