package recovery

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/retry"
)

// fleet is the members of one group. It observes their handlers, because a watch would add to etcd's load.
type fleet struct {
	t        *testing.T
	size     size
	etcd     *etcdsim.Etcd
	capacity etcdsim.Capacity // of the case
	links    []*etcdsim.Link  // one for each member
	requests requests
	group    tenure.Group
	source   balancer.Source
	ownerIDs map[int]string

	// A test may change these before it starts members.
	options balancer.Options
	handler balancer.Handler
	delay   time.Duration // of each message between a member and etcd

	ctx     context.Context
	cancel  context.CancelFunc
	leaves  []context.CancelFunc // one for each member, in the order of links
	running sync.WaitGroup

	mu         sync.Mutex
	handled    map[string]*balancer.Partition // by ID
	shares     map[string]int                 // running handlers, by owner ID
	owners     map[string]string              // the latest one, by partition ID
	tokens     map[string]int64               // the latest fencing token, by partition ID
	starts     int
	moves      int
	countedAt  time.Time // when the counts were reset
	changedAt  time.Time // when a handler last started or returned
	returnedAt time.Time // when a handler last returned
}

func newFleet(t *testing.T, size size, capacity etcdsim.Capacity) *fleet {
	t.Helper()

	ids := make([]string, size.partitions)
	for i := range ids {
		ids[i] = strconv.Itoa(i)
	}

	// Otherwise each member would sort them.
	slices.Sort(ids)

	f := &fleet{
		t:         t,
		size:      size,
		etcd:      etcdsim.New(t, rand.Uint64()),
		capacity:  capacity,
		group:     tenure.NewGroup("orders", "billing"),
		ownerIDs:  make(map[int]string),
		source:    balancer.Fixed(ids...),
		options:   balancer.Options{LeaseTTL: defaults.MinLeaseTTL, Logger: zap.NewNop()},
		handler:   idle,
		handled:   make(map[string]*balancer.Partition),
		shares:    make(map[string]int),
		owners:    make(map[string]string),
		tokens:    make(map[string]int64),
		countedAt: time.Now(),
	}

	f.ctx, f.cancel = context.WithCancel(t.Context())

	return f
}

// start starts further members, each with its own client.
func (f *fleet) start(count int) {
	for range count {
		owner := f.ownerID(len(f.links))
		client, link := f.etcd.Client(f.requests.intercept)
		link.Delay(f.delay)
		f.links = append(f.links, link)

		options := f.options
		options.OwnerID = owner
		options.Driver = &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)}

		member, err := balancer.New(client, f.group, f.source, f.handlerOf(owner), &options)
		require.NoError(f.t, err)

		ctx, leave := context.WithCancel(f.ctx)
		f.leaves = append(f.leaves, leave)

		f.running.Go(func() {
			// On an overloaded etcd, a member may fail to leave cleanly.
			err := member.Run(ctx)
			assert.Error(f.t, ctx.Err(), "%s has ended by itself: %v", owner, err)
		})
	}
}

// ownerID returns the owner ID of the member with the given index, which need not have started yet.
func (f *fleet) ownerID(member int) string {
	if f.ownerIDs[member] == "" {
		f.ownerIDs[member] = fmt.Sprintf("billing-7d9f8b6c5-%08x", rand.Uint32())
	}

	return f.ownerIDs[member]
}

func (f *fleet) stop() {
	f.etcd.SetCapacity(etcdsim.Capacity{CPUs: 100})
	f.cancel()
	f.running.Wait()
}

func (f *fleet) handlerOf(owner string) balancer.Handler {
	return func(ctx context.Context, p *balancer.Partition) error {
		f.handlerStarted(owner, p)
		defer f.handlerReturned(owner, p)

		return f.handler(ctx, p)
	}
}

func idle(ctx context.Context, _ *balancer.Partition) error {
	<-ctx.Done()

	return nil
}

func (f *fleet) handlerStarted(owner string, p *balancer.Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.handled[p.ID()] != nil {
		f.t.Errorf("%s starts a second handler of partition %s", owner, p.ID())
	}

	if previous := f.tokens[p.ID()]; p.FencingToken() <= previous {
		f.t.Errorf("%s starts partition %s with fencing token %d, after %d", owner, p.ID(), p.FencingToken(), previous)
	}

	if previous := f.owners[p.ID()]; previous != "" && previous != owner {
		f.moves++
	}

	f.owners[p.ID()] = owner
	f.tokens[p.ID()] = p.FencingToken()
	f.handled[p.ID()] = p
	f.shares[owner]++
	f.starts++
	f.changedAt = time.Now()
}

func (f *fleet) handlerReturned(owner string, p *balancer.Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.handled, p.ID())
	f.changedAt = time.Now()
	f.returnedAt = f.changedAt

	f.shares[owner]--
	if f.shares[owner] == 0 {
		delete(f.shares, owner)
	}
}

// markPositions gives each running handler a new position once per checkpoint interval.
func (f *fleet) markPositions() {
	for n := int64(1); retry.Sleep(f.ctx, defaults.CheckpointInterval) == nil; n++ {
		f.mu.Lock()
		handled := slices.Collect(maps.Values(f.handled))
		f.mu.Unlock()

		for _, p := range handled {
			p.Mark(tenure.At(n))
		}
	}
}

func (f *fleet) resetCounts() {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.requests.claims.Store(0)
	f.starts = 0
	f.moves = 0
	f.countedAt = time.Now()
}

// settle waits until the given number of members handle even shares of all partitions, and no handler has started or
// returned for a quiet period. It gives up after two minutes.
func (f *fleet) settle(members int, quiet time.Duration) Result {
	deadline := time.Now().Add(2*time.Minute + quiet)

	for {
		result := f.result(members, quiet)
		if result.IsSettled || time.Now().After(deadline) {
			return result
		}

		<-time.After(50 * time.Millisecond)
	}
}

func (f *fleet) result(members int, quiet time.Duration) Result {
	f.mu.Lock()
	defer f.mu.Unlock()

	shares := slices.Collect(maps.Values(f.shares))
	isEven := len(shares) == members && slices.Max(shares)-slices.Min(shares) <= 1

	return Result{
		IsSettled: isEven && len(f.handled) == f.size.partitions && time.Since(f.changedAt) >= quiet,
		Time:      f.changedAt.Sub(f.countedAt),
		Claims:    float64(f.requests.claims.Load()) / float64(f.size.partitions),
		Moves:     f.moves,
		Starts:    float64(f.starts) / float64(f.size.partitions),
	}
}
