package retry

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"math"
	"time"
)

// Backoff is an exponential backoff with jitter. It is not safe for concurrent use.
type Backoff struct {
	shortest, longest, next time.Duration
}

// NewBackoff returns a backoff whose waits double from shortest to longest. Jitter shortens each wait by up to half.
func NewBackoff(shortest, longest time.Duration) *Backoff {
	return &Backoff{shortest: shortest, longest: longest, next: shortest}
}

// Next returns how long to wait before the next attempt.
func (b *Backoff) Next() time.Duration {
	wait := b.next
	b.next = min(2*b.next, b.longest)
	return wait - Jitter(wait/2)
}

// Wait sleeps for the duration that Next returns. If ctx is canceled first, Wait returns its error.
func (b *Backoff) Wait(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Sleep sleeps for d. If ctx is canceled first, Sleep returns its error.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Reset restarts the backoff at the shortest wait. Call it after a success.
func (b *Backoff) Reset() {
	b.next = b.shortest
}

// Jitter returns a random duration from 0 to limit, which must not be negative. Its only source of randomness is
// crypto/rand, which tests can make deterministic.
func Jitter(limit time.Duration) time.Duration {
	var random [8]byte
	_, _ = rand.Read(random[:])                                                   // It never fails.
	return time.Duration(binary.LittleEndian.Uint64(random[:]) % uint64(limit+1)) //nolint:gosec // Not negative.
}

// SkewedJitter returns a random duration from 0 to limit that is rarely short. Of a thousand callers, about two get
// less than a tenth of limit, and half get more than nine tenths. This lets one caller go first without knowing how
// many there are.
func SkewedJitter(limit time.Duration) time.Duration {
	const log2Callers = 10 // for about a thousand callers

	// random is uniform in (0, 1]. Each halving of it shortens the result by a tenth of limit.
	random := float64(Jitter(math.MaxInt64-1)+1) / math.MaxInt64
	return max(0, time.Duration(float64(limit)*(1+math.Log2(random)/log2Callers)))
}
