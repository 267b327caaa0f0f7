// Package placement tests who gets which partition in scripted situations, in virtual time: rollouts, several streams,
// and planners that fail. Each test limits the moves or the time. Package simulation has the random scenarios.
package placement

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
)

// Times in a fleet, whose members have the default options.
const (
	fleetTTL = 10 * time.Second
	settled  = 10 * time.Second // after a change, until the pods are balanced across streams
)

// fleet is a set of pods on a simulated etcd. Each pod consumes several streams under the same group name.
type fleet struct {
	t       *testing.T
	etcd    *etcdsim.Etcd
	client  *clientv3.Client // without faults
	random  *rand.Rand
	began   time.Time
	streams []int // their numbers of partitions
	pods    []*pod
	started int
	running sync.WaitGroup

	mu       sync.Mutex
	handlers map[string]*pod // by stream and partition
	moves    int             // starts of handlers that work
	reasons  map[string]bool
}

// pod is a process with one member for each stream.
type pod struct {
	name    string
	link    *etcdsim.Link
	log     *member.BlockableLog
	members []*balancer.Member
	cancel  context.CancelFunc
	running sync.WaitGroup
	killed  bool
}

// release describes the program of a pod.
type release struct {
	balancer.Options

	fails bool // all its handlers do
}

// simulateFleet runs a test with a fleet that has no pods yet.
func simulateFleet(t *testing.T, seed uint64, streams []int, test func(t *testing.T, f *fleet)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{
			t: t, etcd: etcdsim.New(t, seed), random: rand.New(rand.NewPCG(seed, 2)), began: time.Now(), streams: streams,
			handlers: make(map[string]*pod), reasons: make(map[string]bool),
		}
		f.client, _ = f.etcd.Client()
		defer f.running.Wait()
		defer func() {
			for _, p := range f.pods {
				p.link.Heal()
				p.log.Block(false)
				p.cancel()
			}
		}()
		test(t, f)
	})
}

// streamsOf returns streams with the same number of partitions.
func streamsOf(streams, partitions int) []int { return slices.Repeat([]int{partitions}, streams) }

func (f *fleet) wait(d time.Duration) { <-time.After(d) }

// start starts a pod.
func (f *fleet) start(r release) *pod {
	f.started++
	client, link := f.etcd.Client()
	ctx, cancel := context.WithCancel(context.Background())
	p := &pod{name: r.OwnerID, link: link, log: &member.BlockableLog{LevelEnabler: zap.DebugLevel}, cancel: cancel}
	if p.name == "" {
		p.name = fmt.Sprintf("pod-%04x-%d", f.random.IntN(1<<16), f.started)
	}
	r.OwnerID, r.Logger, r.OnEvent = p.name, zap.New(p.log), f.recordEvent
	r.Driver = &driver.Config{Lock: new(identity.Lock), Clock: func() time.Duration { return time.Since(f.began) }}
	for stream, partitions := range f.streams {
		group := tenure.Group{Namespace: "local", Stream: fmt.Sprint("stream-", stream), Name: "billing"}
		m, err := balancer.New(client, group, balancer.Fixed(harness.Partitions(partitions)...),
			func(ctx context.Context, partition *balancer.Partition) error {
				if r.fails {
					return errors.New("a bad release")
				}
				f.handle(ctx, p, group.Stream+"/"+partition.ID())
				return nil
			}, &r.Options)
		require.NoError(f.t, err)
		p.members = append(p.members, m)
		p.running.Go(func() { _ = m.Run(ctx) }) // A member that fails handles no partitions.
	}
	f.running.Go(p.running.Wait)
	f.pods = append(f.pods, p)
	return p
}

// startAll starts pods, with a pause after each.
func (f *fleet) startAll(pods int, pause time.Duration, r release) {
	for range pods {
		f.start(r)
		f.wait(pause)
	}
}

func (f *fleet) handle(ctx context.Context, p *pod, partition string) {
	f.mu.Lock()
	if other := f.handlers[partition]; other != nil && !other.killed && !p.killed {
		assert.Failf(f.t, "two handlers", "%s and %s handle %s", other.name, p.name, partition)
	}
	f.handlers[partition] = p
	f.moves++
	f.mu.Unlock()
	<-ctx.Done()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.handlers[partition] == p {
		delete(f.handlers, partition)
	}
}

func (f *fleet) recordEvent(e balancer.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reasons[e.Reason] = true
}

// stop stops a pod like SIGTERM, and waits until it has left.
func (f *fleet) stop(p *pod) {
	f.pods = slices.DeleteFunc(f.pods, func(other *pod) bool { return other == p })
	p.cancel()
	p.running.Wait()
}

// kill stops a pod like a crash.
func (f *fleet) kill(p *pod) {
	f.pods = slices.DeleteFunc(f.pods, func(other *pod) bool { return other == p })
	f.mu.Lock()
	p.killed = true
	f.mu.Unlock()
	p.link.Cut(etcdsim.ToServer)
	p.link.Cut(etcdsim.ToClient)
	p.cancel()
}

func (f *fleet) anyPod() *pod { return f.pods[f.random.IntN(len(f.pods))] }

// roll replaces the pods in random order, like a Deployment with the chart's strategy: it starts a pod, and stops an
// old one once the new one has been ready for 5 s. It gives up after five minutes without progress, and returns how
// many pods it stopped.
func (f *fleet) roll(r release) (stopped int) {
	old := slices.Clone(f.pods)
	f.random.Shuffle(len(old), func(i, j int) { old[i], old[j] = old[j], old[i] })
	for _, p := range old {
		next := f.start(r)
		for waited, ready := 0, 0; ready <= 5; waited++ {
			if waited == 300 {
				return stopped
			}
			f.wait(time.Second)
			if ready++; slices.ContainsFunc(next.members, func(m *balancer.Member) bool { return m.Ready() != nil }) {
				ready = 0
			}
		}
		f.stop(p)
		stopped++
		f.wait(3 * time.Second) // until the next pod runs
	}
	return stopped
}

// counts returns how many partitions each pod handles.
func (f *fleet) counts() map[*pod]int {
	f.mu.Lock()
	defer f.mu.Unlock()
	counts := make(map[*pod]int)
	for _, p := range f.pods {
		counts[p] = 0
	}
	for _, p := range f.handlers {
		counts[p]++
	}
	return counts
}

// takeMoves returns how many handlers have started since its last call.
func (f *fleet) takeMoves() (moves int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	moves, f.moves = f.moves, 0
	return moves
}

func (f *fleet) partitions() (all int) {
	for _, n := range f.streams {
		all += n
	}
	return all
}

// requireHandled fails unless running pods handle all partitions.
func (f *fleet) requireHandled(when string) {
	f.t.Helper()
	counts, handled := f.counts(), 0
	for _, p := range f.pods {
		handled += counts[p]
	}
	require.Equal(f.t, f.partitions(), handled, when)
}

// requireEven fails unless all partitions are handled and the pods' partition counts differ by at most one.
func (f *fleet) requireEven(when string) {
	f.t.Helper()
	f.requireHandled(when)
	counts := slices.Sorted(maps.Values(f.counts()))
	require.LessOrEqual(f.t, counts[len(counts)-1]-counts[0], 1, "%s, the pods have %v", when, counts)
}

// requireRest fails if anything is written for some time.
func (f *fleet) requireRest(d time.Duration) {
	f.t.Helper()
	revision := func() int64 {
		found, err := f.client.Get(f.t.Context(), "any")
		require.NoError(f.t, err)
		return found.Header.Revision
	}
	before := revision()
	f.wait(d)
	require.Equal(f.t, before, revision(), "etcd's revision at rest")
}
