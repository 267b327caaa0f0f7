package router

import (
	"context"
	"fmt"
	"net/http"
	"sync"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/memberctx"
)

// served is the state of one call of Serve.
type served struct {
	ctx, owned context.Context
	handler    http.Handler
	requests   sync.WaitGroup
}

// isOpen reports whether new requests are accepted. Partition.Owned's Err checks the clock, so a process that was
// paused does not respond from stale state.
func (s *served) isOpen() bool { return s != nil && s.owned.Err() == nil && s.ctx.Err() == nil }

// Serve serves the partition's requests with handler. Call it from a [balancer.Handler], with that function's
// arguments, once the partition's state is ready. Until then, requests wait.
//
// When ctx is canceled, Serve stops accepting requests, waits for those in flight, and returns nil. Their checkpoints
// still succeed during a drain. A request's context is canceled if its client disconnects, or with
// [balancer.Partition.Owned]. A long-lived request, such as a streaming response, must also return when ctx is
// canceled. Otherwise it delays each move of the partition by the drain timeout.
//
// handler is called concurrently, as by any HTTP server. If it writes checkpoints, hold a mutex from computing the
// position until Checkpoint has returned.
//
// Serve fails immediately if the member has no valid address ([balancer.ErrNoAddress]), or if the router is already
// serving the partition.
func (r *Router) Serve(ctx context.Context, p *balancer.Partition, handler http.Handler) error {
	s := &served{ctx: ctx, owned: p.Owned(), handler: handler}
	if run := memberctx.RunOf(s.owned); run != nil { // Partitions of package balancertest have no member.
		if _, err := parseAddress(run.Ownership().Address); err != nil {
			return fmt.Errorf("router: %w", err)
		}
	}
	if !r.add(p.ID(), s) {
		return fmt.Errorf("router: partition %.128q is already served: each group needs its own router", p.ID())
	}
	select {
	case <-ctx.Done():
	case <-s.owned.Done():
	}
	r.remove(p.ID(), s)
	s.requests.Wait()
	return nil
}

func (r *Router) add(partition string, s *served) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.served[partition].isOpen() {
		return false
	}
	r.served[partition] = s
	return true
}

func (r *Router) remove(partition string, s *served) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.served[partition] == s {
		delete(r.served, partition)
	}
}

// admit adds a request to those that Serve waits for. It returns nil if this process does not serve the partition.
func (r *Router) admit(partition string) *served {
	r.mu.RLock()
	defer r.mu.RUnlock()
	s := r.served[partition]
	if !s.isOpen() {
		return nil
	}
	s.requests.Add(1)
	return s
}

// serveHere serves a request if this process serves its partition, and reports whether it did.
func (r *Router) serveHere(c call) bool {
	s := r.admit(c.partition)
	if s == nil {
		return false
	}
	defer s.requests.Done()
	c.endWait()
	ctx, cancel := context.WithCancelCause(c.request.Context())
	defer cancel(nil)
	defer context.AfterFunc(s.owned, func() { cancel(context.Cause(s.owned)) })()
	s.handler.ServeHTTP(c.w, c.request.WithContext(ctx))
	return true
}
