package stall

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// HungAfter is how long a callback may keep running after its context was canceled, before the process is not alive.
const HungAfter = time.Minute

// Hung is the set of callbacks that are still running [HungAfter] after their contexts were canceled. The zero value is
// empty. It is safe for concurrent use.
type Hung struct {
	mu    sync.Mutex
	names []string // oldest first
}

// Watch watches a callback until end is called. name is public, because it becomes part of a probe's response.
func (h *Hung) Watch(ctx context.Context, name string) (end func()) {
	var isHung bool
	stop := After(ctx, HungAfter, func() {
		h.mu.Lock()
		defer h.mu.Unlock()

		isHung = true
		h.names = append(h.names, name)
	})

	return func() {
		stop()
		if !isHung {
			return
		}

		h.mu.Lock()
		defer h.mu.Unlock()

		at := slices.Index(h.names, name)
		h.names = slices.Delete(h.names, at, at+1)
	}
}

// Err returns an error while a callback is hung.
func (h *Hung) Err() error {
	h.mu.Lock()
	defer h.mu.Unlock()

	if len(h.names) == 0 {
		return nil
	}

	return fmt.Errorf("%s is still running a minute after its context was canceled: restart the process, and make it "+
		"respect its context", h.names[0])
}
