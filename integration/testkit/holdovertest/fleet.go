// Package holdovertest checks, in virtual time, that a former leader of etcd cannot make two processes work on the same
// thing, and what that protection costs. The tests of members and of locks run the same scenarios.
//
// It is for Tenure's own tests, and is not a supported API.
package holdovertest

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// TTL is the TTL that a [Program] must use for its leases.
const TTL = 10 * time.Second

// Work is a handler, or the function under a lock. name identifies the partition or the lock. ctx is canceled when the
// work should drain, and owned when it must stop.
type Work func(ctx, owned context.Context, name string)

// Program runs a member or a candidate until ctx is canceled, with a clock that works in virtual time.
type Program func(ctx context.Context, client *clientv3.Client, ownerID string, work Work)

// Fleet is the processes of one program on a simulated etcd.
type Fleet struct {
	Etcd *etcdsim.Etcd

	t       *testing.T
	program Program
	random  *rand.Rand

	processes map[string]process // by owner ID
	running   sync.WaitGroup

	mu        sync.Mutex
	drain     time.Duration     // how long work takes to drain
	owners    map[string]string // of the work that is running, by its name
	latest    map[string]string // the same, even if it has stopped
	stops     int
	moves     int
	lastStart time.Time
}

type process struct {
	link *etcdsim.Link
	stop context.CancelFunc
}

// Play runs a scenario on three processes, a, b and c, of which a is the oldest. It begins at a random moment between
// two renewals. Play fails the test if work overlaps, or if some does not run again once all links are healed.
func Play(t *testing.T, program Program, seed uint64, scenario func(f *Fleet)) {
	t.Helper()

	synctest.Test(t, func(t *testing.T) {
		f := &Fleet{
			Etcd:      etcdsim.New(t, seed),
			t:         t,
			program:   program,
			random:    rand.New(rand.NewPCG(seed, 1)),
			processes: make(map[string]process),
			owners:    make(map[string]string),
			latest:    make(map[string]string),
		}
		defer f.close()

		for _, owner := range []string{"a", "b", "c"} {
			f.Start(owner)
		}

		pass(TTL + f.upTo(TTL/3))
		f.mu.Lock()
		f.stops = 0
		f.moves = 0
		f.mu.Unlock()

		scenario(f)
		f.requireRecovery()
	})
}

// playSeeds is Play for several seeds.
func playSeeds(t *testing.T, program Program, seeds int, scenario func(f *Fleet)) {
	t.Helper()

	for seed := range seeds {
		t.Run(strconv.Itoa(seed), func(t *testing.T) { Play(t, program, uint64(seed), scenario) })
	}
}

// pass advances virtual time.
func pass(d time.Duration) { <-time.After(d) }

func (f *Fleet) upTo(limit time.Duration) time.Duration {
	return time.Duration(f.random.Int64N(int64(limit)))
}

// Start starts a process, and gives it time to join.
func (f *Fleet) Start(owner string) {
	client, link := f.Etcd.Client()
	ctx, stop := context.WithCancel(context.Background())
	f.processes[owner] = process{link: link, stop: stop}

	f.running.Go(func() {
		f.program(ctx, client, owner, func(ctx, owned context.Context, name string) { f.work(ctx, owned, owner, name) })
	})

	pass(1100 * time.Millisecond)
}

// Stop makes a process drain and leave.
func (f *Fleet) Stop(owner string) { f.processes[owner].stop() }

// CutOff holds all messages between a process and etcd. To the others, that looks like a crash.
func (f *Fleet) CutOff(owner string) {
	f.processes[owner].link.Cut(etcdsim.ToServer)
	f.processes[owner].link.Cut(etcdsim.ToClient)
}

// Elect freezes etcd's leader until all leases have expired by its clock.
func (f *Fleet) Elect() *etcdsim.FormerLeader {
	former := f.Etcd.MoveLeader(0)
	pass(TTL + 2*time.Second)

	return former
}

// Moves returns how often work has started in another process than before.
func (f *Fleet) Moves() int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.moves
}

func (f *Fleet) countStops() int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.stops
}

func (f *Fleet) setDrain(drain time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.drain = drain
}

// delayLinks delays each message in both directions, and lets the processes adapt to that.
func (f *Fleet) delayLinks(delay time.Duration) {
	for _, p := range f.processes {
		p.link.Delay(delay)
	}

	pass(2 * TTL)
}

// leases returns the leases that have keys, starting with that of the oldest key, which is a's.
func (f *Fleet) leases() (ids []int64) {
	kvs, _ := f.Etcd.List("/")
	for _, kv := range kvs {
		if kv.Lease != 0 {
			ids = append(ids, kv.Lease)
		}
	}

	// The simulated etcd numbers its leases.
	slices.Sort(ids)
	return slices.Compact(ids)
}

// timeUntilLastStart returns how long after a change the last work starts.
func (f *Fleet) timeUntilLastStart(change func()) time.Duration {
	began := time.Now()
	change()
	pass(3 * TTL)

	f.mu.Lock()
	defer f.mu.Unlock()

	require.True(f.t, f.lastStart.After(began), "no work has started")
	return f.lastStart.Sub(began)
}

// work respects its contexts: it needs half of the stop timeout to return.
func (f *Fleet) work(ctx, owned context.Context, owner, name string) {
	f.started(owner, name)
	defer f.stopped(name)

	<-ctx.Done()

	f.mu.Lock()
	drain := f.drain
	f.mu.Unlock()

	select {
	case <-time.After(drain):
	case <-owned.Done():
	}

	if owned.Err() != nil {
		pass(TTL / 20)
	}
}

func (f *Fleet) started(owner, name string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if other := f.owners[name]; other != "" {
		f.t.Errorf("%s starts %s while %s is still running it", owner, name, other)
	}

	if f.latest[name] != owner {
		f.moves++
	}

	f.owners[name] = owner
	f.latest[name] = owner
	f.lastStart = time.Now()
}

func (f *Fleet) stopped(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.owners, name)
	f.stops++
}

// requireRecovery heals all links, and requires that all work is running afterwards.
func (f *Fleet) requireRecovery() {
	pass(2 * TTL)
	for _, p := range f.processes {
		p.link.Heal()
	}

	pass(4 * TTL)

	f.mu.Lock()
	defer f.mu.Unlock()

	require.NotEmpty(f.t, f.latest)
	require.Equal(f.t, f.latest, f.owners, "the work that is running at the end")
}

func (f *Fleet) close() {
	f.setDrain(0)
	for _, p := range f.processes {
		p.link.Heal()
		p.stop()
	}

	f.running.Wait()
}
