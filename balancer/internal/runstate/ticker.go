package runstate

import (
	"context"
	"sync"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

// Ticker stores the marks of many runs at the same instants, so that they share requests. The instants are multiples of
// the interval on the wall clock, so the requests of different processes also share etcd's disk writes. The zero value
// is ready to use.
type Ticker struct {
	runs sync.Map // of *Run
}

// Add makes the ticker store a run's marks until its Owned context is canceled.
func (t *Ticker) Add(r *Run) {
	t.runs.Store(r, nil)
	context.AfterFunc(r.owned, func() { t.runs.Delete(r) })
}

// Run stores marks until ctx is canceled. It then waits for the writes in flight, which are canceled with their runs.
func (t *Ticker) Run(ctx context.Context, interval time.Duration) {
	var writes sync.WaitGroup
	defer writes.Wait()

	untilNextTick := func() time.Duration { return interval - time.Duration(time.Now().UnixNano())%interval }

	for retry.Sleep(ctx, untilNextTick()) == nil {
		for key := range t.runs.Range {
			if r, _ := key.(*Run); r.pendingMark() != nil {
				writes.Go(r.StoreMark)
			}
		}
	}
}
