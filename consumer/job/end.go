package job

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/groups"
)

// endings tracks the pending requests that record how an attempt has ended. They outlive their ownerships,
// because an outage that ends an ownership also delays the request.
type endings struct {
	ctx    context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	pending map[string]chan struct{} // by part; closed when the request has returned
}

func newEndings() *endings {
	e := &endings{pending: make(map[string]chan struct{})}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	return e
}

// start sends the request for a part, unless the job is closed. The part must have no other pending request.
func (e *endings) start(part string, request func(context.Context)) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.ctx.Err() != nil {
		return
	}

	returned := make(chan struct{})
	e.pending[part] = returned
	go func() {
		defer close(returned)

		request(e.ctx)
		e.mu.Lock()
		defer e.mu.Unlock()

		delete(e.pending, part)
	}()
}

// await waits until a part has no pending request. It returns false if ctx is canceled first.
func (e *endings) await(ctx context.Context, part string) bool {
	e.mu.Lock()
	returned, isPending := e.pending[part]
	e.mu.Unlock()

	if !isPending {
		return true
	}

	select {
	case <-returned:
		return true
	case <-ctx.Done():
		return false
	}
}

// awaitAll waits until the pending requests have returned, or ctx is canceled.
func (e *endings) awaitAll(ctx context.Context) {
	e.mu.Lock()
	parts := slices.Collect(maps.Keys(e.pending))
	e.mu.Unlock()

	for _, part := range parts {
		e.await(ctx, part)
	}
}

// close cancels the pending requests, and waits for them.
func (e *endings) close() {
	e.cancel()
	e.awaitAll(context.Background())
}

// endTimeout is how long endAttempt waits after ownership has ended, when the member expects the handler to return.
const endTimeout = 50 * time.Millisecond

// endAttempt replaces the record of an attempt that has begun, so that it does not count as a crash. After endTimeout,
// the request continues in the background.
func (r *partRun) endAttempt(begun, ended groups.Attempts) {
	r.setAttempts(ended)
	r.job.endings.start(r.part.ID, func(ctx context.Context) {
		stored, err := r.run.Records.EndAttempt(ctx, r.run.Ownership, begun, ended)
		if err != nil {
			r.log.Warn("end of attempt not recorded, it may count as a crash", zap.Error(err))
		}

		r.setAttempts(stored)
	})

	// While the part is owned, wait for the request. If etcd is down, ownership ends first, and the member expects the
	// handler to return. If the call was only canceled, etcd is likely to respond, so it gets a moment longer.
	if owned := r.run.Owned; !r.job.endings.await(owned, r.part.ID) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(owned), endTimeout)
		defer cancel()

		r.job.endings.await(ctx, r.part.ID)
	}
}
