package recovery

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/record"
)

// The simulation's groups are so small that a member hardly ever splits its claims into batches. This group has 60
// partitions, and its etcd is often slow. Handlers never overlap, and no fencing token or checkpoint goes back.
//
// A subtest's name is its seed, which determines the options and the faults, but not the order of goroutines.
func TestPacedClaims_SurviveRandomFaults(t *testing.T) {
	t.Parallel()

	for seed := range testkit.SoakTrials(t, testkit.Trials(t, 12)) {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			t.Parallel()

			synctest.Test(t, func(t *testing.T) { surviveRandomFaults(t, rand.New(rand.NewPCG(uint64(seed), 1))) })
		})
	}
}

func surviveRandomFaults(t *testing.T, random *rand.Rand) {
	f := newFleet(t, size{members: 3, partitions: 60}, etcdsim.Capacity{CPUs: 4})
	defer f.stop()

	// Three members start with random options, at a random distance from etcd.
	f.options.LeaseTTL = pick(random, 3*time.Second, 10*time.Second)
	f.options.Grace = pick(random, 0, 0, 5*time.Second)
	f.options.RebalanceDelay = pick(random, 0, 0, 3*time.Second)
	f.options.Capacity = pick(random, 0, 30)
	f.delay = pick(random, 0, 50*time.Millisecond, 120*time.Millisecond)

	handler := &flakyHandler{
		t:            t,
		drain:        pick(random, 0, 200*time.Millisecond, 1500*time.Millisecond),
		acknowledged: make(map[string]int64),
	}
	f.handler = handler.handle
	f.start(f.size.members)

	// Twelve faults follow, some of which overlap.
	faults := &randomFaults{fleet: f, random: random, operator: f.etcd.Observer(), live: []int{0, 1, 2}}
	for range 12 {
		<-time.After(pick(random, 100*time.Millisecond, 600*time.Millisecond, 2*time.Second, 12*time.Second))
		if len(faults.repairs) > 0 && random.IntN(3) > 0 {
			faults.repairOldest()
			<-time.After(pick(random, 0, 300*time.Millisecond, 1500*time.Millisecond))
		}

		faults.inject()
	}

	// Once they have ended, the members get even shares.
	for len(faults.repairs) > 0 {
		faults.repairOldest()
	}
	handler.isHealthy.Store(true)

	f.resetCounts()
	result := f.settle(len(faults.live), 5*time.Second)
	require.True(t, result.IsSettled, "%+v", result)

	// After the longest backoff, the group is at rest, and writes nothing.
	<-time.After(80 * time.Second)
	_, before := f.etcd.List(f.controlKey("partitions"))

	<-time.After(20 * time.Second)
	lists, after := f.etcd.List(f.controlKey("partitions"))
	require.Len(t, lists, 1, "the group's list of partitions")
	require.Equal(t, before, after, "etcd's revision")
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func (f *fleet) controlKey(kind string, names ...string) string {
	return record.Keys{Prefix: record.DefaultPrefix}.Control(f.group, kind, names...)
}

// flakyHandler writes a checkpoint in each run, and checks that no later run starts before it. Until it is healthy, one
// run in ten fails.
type flakyHandler struct {
	t         *testing.T
	drain     time.Duration
	isHealthy atomic.Bool

	mu           sync.Mutex
	acknowledged map[string]int64 // the latest checkpoint, by partition ID
}

func (h *flakyHandler) handle(ctx context.Context, p *balancer.Partition) error {
	start := max(p.Position().SequenceNumber(), 0)

	h.mu.Lock()
	assert.GreaterOrEqual(h.t, start, h.acknowledged[p.ID()], "the start of partition %s", p.ID())
	h.mu.Unlock()

	if p.Checkpoint(tenure.At(start+1)) == nil {
		h.mu.Lock()
		h.acknowledged[p.ID()] = start + 1
		h.mu.Unlock()
	}

	if !h.isHealthy.Load() && rand.N(10) == 0 {
		return errors.New("dependency is down")
	}

	// The drain takes a while, and leaves a mark for the release to store.
	<-ctx.Done()
	select {
	case <-time.After(h.drain):
	case <-p.Owned().Done():
	}
	p.Mark(tenure.At(start + 2))

	return nil
}

// randomFaults disturbs a fleet.
type randomFaults struct {
	fleet    *fleet
	random   *rand.Rand
	operator *clientv3.Client

	live    []int    // the members that have not left
	repairs []func() // one for each fault that still lasts, oldest first
}

func (r *randomFaults) inject() {
	// A fault that is listed several times is more likely.
	pick(r.random,
		r.breakLink, r.breakLink, r.breakLink,
		r.restartEtcd, r.restartEtcd, r.slowEtcd,
		r.join, r.leave, r.setControl, r.setControl,
	)()
}

func (r *randomFaults) repairOldest() {
	r.repairs[0]()
	r.repairs = r.repairs[1:]
}

func (r *randomFaults) breakLink() {
	link := r.fleet.links[pick(r.random, r.live...)]
	cutRequests := func() { link.Cut(etcdsim.ToServer) }
	cutResponses := func() { link.Cut(etcdsim.ToClient) }
	pick(r.random, cutRequests, cutResponses, link.SilenceWatches)()

	r.repairs = append(r.repairs, func() {
		link.Heal()
		link.Delay(r.fleet.delay)
	})
}

func (r *randomFaults) restartEtcd() {
	r.fleet.etcd.Stop()
	<-time.After(r.fleet.options.LeaseTTL)
	r.fleet.etcd.Start()
}

func (r *randomFaults) slowEtcd() {
	r.fleet.etcd.SetCapacity(etcdsim.Capacity{CPUs: 0.004, Sync: 200 * time.Millisecond})
	r.repairs = append(r.repairs, func() { r.fleet.etcd.SetCapacity(r.fleet.capacity) })
}

func (r *randomFaults) join() {
	r.live = append(r.live, len(r.fleet.links))
	r.fleet.start(1)
}

// leave spares the last two members, whose capacities are just enough for all partitions.
func (r *randomFaults) leave() {
	if len(r.live) <= 2 {
		return
	}

	i := r.random.IntN(len(r.live))
	r.fleet.leaves[r.live[i]]()
	r.live = slices.Delete(r.live, i, i+1)
}

// setControl acts as an operator. The fourth member may be cordoned before it has joined.
func (r *randomFaults) setControl() {
	f := r.fleet
	key := pick(r.random,
		f.controlKey("pause", "1"),
		f.controlKey("cordon", f.ownerID(0)),
		f.controlKey("cordon", f.ownerID(3)),
		f.controlKey("drain", f.ownerID(1)),
	)

	_, err := r.operator.Put(f.ctx, key, `{"reason":"a test"}`)
	require.NoError(f.t, err)

	r.repairs = append(r.repairs, func() {
		_, err := r.operator.Delete(f.ctx, key)
		require.NoError(f.t, err)
	})
}
