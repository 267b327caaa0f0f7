//go:build integration

package gateway

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

const (
	// awaitTimeout only ends a test that hangs.
	awaitTimeout = 5 * time.Minute

	pollInterval = 100 * time.Millisecond

	// shortExpiration is for tests that wait until an ownership expires. Besides a takeover on Azurite, that is how
	// Java and JavaScript reopen a partition whose reader has failed, such as after a rejected checkpoint.
	shortExpiration = 15 * time.Second
)

// fleet is a consumer group with its own simulated hub and store. It records what the consumers report.
type fleet struct {
	t          *testing.T
	partitions int
	hub        *hubsim.Server

	store    store
	storeEnv []string          // leads the consumers or their gateways to the store
	etcd     *etcdtest.Cluster // only on the gateway
	client   *clientv3.Client  // only on the gateway
	blobs    *container.Client // only on Azurite

	// The variables START, INTERVAL and EXPIRATION of the consumers that start from now on.
	start      string
	interval   time.Duration
	expiration time.Duration

	// forbidsRejections makes every wait fail once a checkpoint has been rejected.
	forbidsRejections bool

	mu       sync.Mutex
	changed  *sync.Cond
	handled  map[event]int        // how often
	order    map[string][]int64   // by partition: the events that clients have handled, including repeats
	readers  map[string]*consumer // by partition: the consumer that wrote the latest checkpoint
	rejected []string             // the reports of rejected checkpoints
}

type event struct {
	Partition string `json:"partition"`
	N         int64  `json:"n"`
}

// newFleet returns a fleet without consumers, whose partitions each get one event per second.
func newFleet(t *testing.T, partitions int) *fleet {
	t.Helper()
	return newFleetAt(t, hubsim.Options{Partitions: partitions, AppendRate: partitions})
}

func newFleetAt(t *testing.T, hub hubsim.Options) *fleet {
	t.Helper()
	return newFleetOn(t, onGateway, hub)
}

func newFleetOn(t *testing.T, store store, hub hubsim.Options) *fleet {
	t.Helper()
	f := &fleet{
		t: t, partitions: hub.Partitions, hub: hubsim.Start(t, hub), store: store,
		start: "earliest", interval: 2 * time.Second, expiration: time.Hour,
		handled: make(map[event]int), order: make(map[string][]int64), readers: make(map[string]*consumer),
	}
	f.changed = sync.NewCond(&f.mu)
	f.startStore()
	return f
}

func (f *fleet) group() tenure.Group {
	return record.FoldGroup(tenure.Group{Namespace: f.hub.Address(), Stream: f.hub.Hub(), Name: "$Default"})
}

// prefix returns the prefix of the group's keys of one kind.
func (f *fleet) prefix(kind record.Kind) string {
	return record.Keys{Prefix: record.DefaultPrefix}.Key(f.group(), kind, "")
}

// await waits until a condition is true. It holds the mutex while it evaluates the condition.
func (f *fleet) await(what string, condition func() bool) {
	f.t.Helper()
	f.awaitWithin(awaitTimeout, what, condition)
}

// awaitWithin is await with a time limit that belongs to the test.
func (f *fleet) awaitWithin(limit time.Duration, what string, condition func() bool) {
	f.t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(f.t.Context(), limit)
	defer cancel()
	defer context.AfterFunc(ctx, func() { f.update(func() {}) })()
	f.mu.Lock()
	defer f.mu.Unlock()
	for !condition() {
		require.NoError(f.t, ctx.Err(), "waiting until %s; readers: %v", what, f.readers)
		if f.forbidsRejections {
			require.Empty(f.t, f.rejected, "rejected checkpoints, while waiting until %s", what)
		}
		f.changed.Wait()
	}
	f.t.Logf("after %.1f s: %s", time.Since(began).Seconds(), what)
}

func (f *fleet) update(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
	f.changed.Broadcast()
}

// awaitBalanced waits until these consumers write checkpoints for all partitions, and their shares differ by at most
// one. Checkpoints from before the call do not count.
func (f *fleet) awaitBalanced(consumers ...*consumer) {
	f.t.Helper()
	f.update(func() { clear(f.readers) })
	names := make([]string, len(consumers))
	for i, c := range consumers {
		names[i] = c.String()
	}
	f.await("the partitions are balanced over "+strings.Join(names, ", "), func() bool {
		shares, total := make([]int, len(consumers)), 0
		for _, reader := range f.readers {
			if i := slices.Index(consumers, reader); i >= 0 {
				shares[i]++
				total++
			}
		}
		return total == f.partitions && slices.Max(shares)-slices.Min(shares) <= 1
	})
}

// verify checks the whole test: no event was skipped, and on the gateway no checkpoint moved back.
func (f *fleet) verify() {
	f.t.Helper()
	partitions := f.hub.Stats()
	f.await("all events are handled", func() bool {
		for _, p := range partitions {
			for n := range p.LastSequenceNumber + 1 {
				if f.handled[event{p.ID, n}] == 0 {
					return false
				}
			}
		}
		return true
	})
	if f.store == onGateway {
		f.verifyCheckpoints()
	}
	f.update(func() {
		repeats := 0
		for _, times := range f.handled {
			repeats += times - 1
		}
		f.t.Logf("%d events, %d repeats", len(f.handled), repeats)
	})
}

// verifyCheckpoints checks every checkpoint in etcd's history.
func (f *fleet) verifyCheckpoints() {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), awaitTimeout)
	defer cancel()
	prefix := f.prefix(record.KindCheckpoint)
	last, err := f.client.Get(ctx, prefix, clientv3.WithLastRev()...)
	require.NoError(f.t, err)
	require.NotEmpty(f.t, last.Kvs, "no checkpoint below %s", prefix)
	reached := make(map[string]int64)
	for changes := range f.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		require.NoError(f.t, changes.Err())
		for _, change := range changes.Events {
			key := string(change.Kv.Key)
			checkpoint, _, err := record.DecodeCheckpoint(change.Kv.Value)
			require.NoError(f.t, err, key)
			if before, found := reached[key]; found {
				require.GreaterOrEqual(f.t, checkpoint.Position.SequenceNumber(), before, "%s moved back", key)
			}
			reached[key] = checkpoint.Position.SequenceNumber()
			if change.Kv.ModRevision == last.Kvs[0].ModRevision {
				return
			}
		}
	}
	require.Fail(f.t, "the history of the checkpoints is incomplete")
}

// count returns the number of the group's records of one kind.
func (f *fleet) count(kind record.Kind) int64 {
	f.t.Helper()
	found, err := f.client.Get(f.t.Context(), f.prefix(kind), clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(f.t, err)
	return found.Count
}

// verifyOutcome compares the handled events and the final checkpoints with want, which has an element for each
// partition. In "0-5 5-9", event 5 is repeated. The final checkpoint must be at the last event.
func (f *fleet) verifyOutcome(want []string) {
	f.t.Helper()
	var handled []string
	last := make(map[string]int64)
	f.update(func() {
		assert.Empty(f.t, f.rejected, "rejected checkpoints")
		for partition := range f.partitions {
			id := strconv.Itoa(partition)
			handled = append(handled, formatRuns(f.order[id]))
			if n := len(f.order[id]); n > 0 {
				last[id] = f.order[id][n-1]
			}
		}
	})

	require.Equal(f.t, want, handled, "handled events, by partition")
	require.Equal(f.t, last, f.checkpoints(), "final checkpoints")
}

// formatRuns formats 0, 1, 2, 2, 3 as "0-2 2-3".
func formatRuns(numbers []int64) string {
	var runs []string
	first := 0
	for i, n := range numbers {
		if i+1 == len(numbers) || numbers[i+1] != n+1 {
			runs = append(runs, fmt.Sprintf("%d-%d", numbers[first], n))
			first = i + 1
		}
	}
	return strings.Join(runs, " ")
}

// appendToEach appends n events to each partition.
func (f *fleet) appendToEach(n int) {
	f.t.Helper()
	for partition := range f.partitions {
		f.hub.Append(strconv.Itoa(partition), n)
	}
}
