package job

import (
	"context"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/retry"
)

// delayedSource is a job's source, and the delay that it has requested with [tenure.RetryAfter]. The member's periodic
// call, its check before the job ends, and the check after a stop each have their own schedule, but all pass here.
type delayedSource struct {
	list balancer.Source

	mu    sync.Mutex
	until time.Time
	err   error // that has requested the delay
}

// call calls the source. During a delay, it returns the source's error again, with the time that is left.
func (s *delayedSource) call(ctx context.Context) ([]string, error) {
	if err := s.delayed(); err != nil {
		return nil, err
	}

	ids, err := s.list(ctx)
	_, delay := retry.ClassOf(err)

	s.mu.Lock()
	defer s.mu.Unlock()

	// Calls can overlap, and one must not shorten the delay of another.
	if until := time.Now().Add(delay); delay > 0 && until.After(s.until) {
		s.until = until
		s.err = err
	}

	return ids, err
}

// delayed returns an error during a delay.
func (s *delayedSource) delayed() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if left := time.Until(s.until); left > 0 {
		return tenure.RetryAfter(left, s.err)
	}

	return nil
}
