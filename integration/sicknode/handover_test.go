//go:build integration

package sicknode

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// One partition and one lock each have four candidates. Three times during the fault, the owner shuts down. Another
// candidate must take over, and never while the owner still works.
func runHandOvers(f *fleet) {
	partition := &baton{name: "partition", journal: f.journal}
	lock := &baton{name: "lock", journal: f.journal}

	for _, b := range []*baton{partition, lock} {
		f.unstarted.Add(1)
		b.arrive = sync.OnceFunc(func() { f.unstarted.Add(-1) })

		for _, at := range []time.Duration{3 * time.Second, 15 * time.Second, 27 * time.Second} {
			f.at(at, b.pass)
		}

		// A hand-over that never ends counts with the time that it has taken so far.
		f.after = append(f.after, func() {
			b.mu.Lock()
			defer b.mu.Unlock()

			b.arrive()
		})
	}

	for i := range 4 {
		membership, leave := context.WithCancel(f.ctx)
		f.startMember(membership, member{
			id: fmt.Sprint("peer", i), group: tenure.NewGroup("orders", "peers"), partitions: []string{"0"},
			handle: func(ctx context.Context, _ *balancer.Partition) error {
				partition.hold(ctx, membership, leave)
				return nil
			},
		})

		candidacy, resign := context.WithCancel(f.ctx)
		f.startCandidate(candidacy, fmt.Sprint("candidate", i), "contended", func(ctx context.Context) {
			lock.hold(ctx, candidacy, resign)
		})

		pause(300 * time.Millisecond)
	}
}

// baton is something that has one owner at a time.
type baton struct {
	name    string
	journal *journal

	mu        sync.Mutex
	stopOwner func() // nil without an owner
	arrive    func() // ends the wait for an owner; only its first call counts
}

// hold makes a process the owner until ctx is canceled. Only stopProcess may cause that.
func (b *baton) hold(ctx, process context.Context, stopProcess func()) {
	b.mu.Lock()
	if b.stopOwner != nil {
		b.journal.failf("overlap: two owners of the %s", b.name)
	}

	b.stopOwner = stopProcess
	b.arrive()
	b.mu.Unlock()

	<-ctx.Done()
	b.journal.failUnlessStopped(process, "stopped: owner of the "+b.name, context.Cause(ctx))

	b.mu.Lock()
	defer b.mu.Unlock()

	b.stopOwner = nil
}

// pass shuts down the owner, unless the previous hand-over is still under way.
func (b *baton) pass() {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.stopOwner != nil {
		b.arrive = b.journal.measure(b.name + " hand-over")
		b.stopOwner()
	}
}
