package sdkadapter

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/identity"
)

// patience is how long a test waits for what must happen, in virtual time.
const patience = 2 * time.Minute

func testGroup() tenure.Group {
	return tenure.Group{Namespace: "ns", Stream: "orders", Name: "billing"}
}

// site is a simulated etcd and a fake hub, in virtual time. The test plays the programs.
type site struct {
	t       *testing.T
	etcd    *etcdsim.Etcd
	hub     *fakeHub
	records *groups.Store // an operator's
	empty   etcdsim.Snapshot
}

func runSite(t *testing.T, partitions int, test func(s *site)) {
	t.Helper()
	t.Parallel()

	runSeeded(t, rand.Uint64(), partitions, test)
}

func runSeeded(t *testing.T, seed uint64, partitions int, test func(s *site)) {
	t.Helper()
	t.Logf("seed %d", seed)

	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, etcd: etcdsim.New(t, seed), hub: newFakeHub(partitions)}

		// An etcd that comes back empty is only recognized by its lower revision.
		s.empty = s.etcd.Snapshot()
		s.etcd.RestoreWithBump(s.empty, 100_000)

		var err error
		s.records, err = groups.Open(s.etcd.Observer(), "", zap.NewNop())
		require.NoError(t, err)
		t.Cleanup(s.records.Close)

		test(s)
	})
}

func elapse(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (s *site) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), d)
	s.t.Cleanup(cancel)

	return ctx
}

func (s *site) read() *groups.Snapshot {
	s.t.Helper()

	seen, err := s.records.Read(s.within(patience), testGroup())
	require.NoError(s.t, err)

	return seen
}

// checkpoint returns the stored sequence number of partition 0, or -1.
func (s *site) checkpoint() int64 { return s.read().Checkpoints.Get("0").Position.SequenceNumber() }

// owner returns the owner of partition 0, or "".
func (s *site) owner() string { return s.read().Ownerships.Get("0").OwnerID }

// pin makes the planner move partition 0 to a member.
func (s *site) pin(to string) {
	s.t.Helper()
	require.NoError(s.t,
		admin.SetControl(s.within(patience), s.records, testGroup(), groups.Pin, groups.Control{OwnerID: to}, "0"))
}

// rewrite replaces the checkpoint of partition 0, even if it has an owner.
func (s *site) rewrite(at tenure.Position, state tenure.CheckpointState) {
	s.t.Helper()

	c := tenure.Checkpoint{Group: testGroup(), PartitionID: "0", Position: at, State: state}
	require.NoError(s.t, s.records.RewriteCheckpoints(
		s.within(patience), s.read(), []tenure.Checkpoint{c}, &groups.RewriteOptions{TakeAway: true}))
}

// program is a process with a running Processor.
type program struct {
	*Processor

	site    *site
	network *etcdsim.Link
	logs    *observer.ObservedLogs
	slept   atomic.Int64 // a time.Duration that only the lease's clock has seen, as after a suspend
	cancel  context.CancelFunc
	result  chan error // of Run
}

// start starts a program that reads from the earliest event.
func (s *site) start(name string) *program {
	s.t.Helper()
	return s.startWith(name, earliest(), balancer.Options{})
}

func (s *site) startWith(name string, starts azeventhubs.StartPositions, member balancer.Options) *program {
	s.t.Helper()

	etcd, network := s.etcd.Client()
	core, logs := observer.New(zap.WarnLevel)
	p := &program{site: s, network: network, logs: logs, result: make(chan error, 1)}

	clock := testkit.Clock()
	member.OwnerID = name
	member.Logger = zap.New(core)
	member.Driver = &driver.Config{
		Clock: func() time.Duration { return clock() + time.Duration(p.slept.Load()) },
		Lock:  new(identity.Lock),
	}

	options := &Options{Processor: &azeventhubs.ProcessorOptions{StartPositions: starts}, Member: &member}

	var err error
	p.Processor, err = newProcessor(etcd, &fakeClient{fakeHub: s.hub}, options.withDefaults(etcd))
	require.NoError(s.t, err)

	var running context.Context
	running, p.cancel = context.WithCancel(context.Background())
	go func() { p.result <- p.Run(running) }()

	s.t.Cleanup(func() {
		network.Heal()
		require.NoError(s.t, p.Close(context.Background()))
		p.cancel()
	})

	return p
}

// next returns the program's next client.
func (p *program) next() *PartitionClient {
	p.site.t.Helper()

	client := p.NextPartitionClient(p.site.within(patience))
	require.NotNil(p.site.t, client, "log: %v", p.logs.All())
	p.site.t.Cleanup(func() { _ = client.Close(context.Background()) })

	return client
}

// requireNoClient checks that the program gets no client for a while.
func (p *program) requireNoClient(d time.Duration) {
	p.site.t.Helper()
	require.Nil(p.site.t, p.NextPartitionClient(p.site.within(d)))
}

func (p *program) hasLogged(snippet string) bool {
	return p.logs.FilterMessageSnippet(snippet).Len() > 0
}

// receive checks that a client's next events are those from first to last, and returns the last one.
func (s *site) receive(client *PartitionClient, first, last int64) *azeventhubs.ReceivedEventData {
	s.t.Helper()

	events, err := client.ReceiveEvents(s.within(patience), int(last-first+1), nil)
	require.NoError(s.t, err)

	var want []int64
	for n := first; n <= last; n++ {
		want = append(want, n)
	}

	require.Equal(s.t, want, numbersOf(events))

	return events[len(events)-1]
}

// handle is receive with a checkpoint.
func (s *site) handle(client *PartitionClient, first, last int64) {
	s.t.Helper()
	require.NoError(s.t, client.UpdateCheckpoint(s.within(patience), s.receive(client, first, last), nil))
}

// requireNoEvents checks that a call of a client waits until its deadline.
func (s *site) requireNoEvents(client *PartitionClient, d time.Duration) {
	s.t.Helper()

	events, err := client.ReceiveEvents(s.within(d), 1, nil)
	require.Empty(s.t, numbersOf(events))
	require.Equal(s.t, context.DeadlineExceeded, err)
}

// requireMoved checks that a client returns the error of a move, and no events.
func (s *site) requireMoved(client *PartitionClient) {
	s.t.Helper()

	events, err := client.ReceiveEvents(s.within(patience), 1000, nil)
	require.Empty(s.t, numbersOf(events))

	sdkErr, ok := err.(*azeventhubs.Error) //nolint:errorlint // Some programs assert the type, so it must not be wrapped.
	require.True(s.t, ok, "got %v", err)
	require.Equal(s.t, azeventhubs.ErrorCodeOwnershipLost, sdkErr.Code)
}

// checkpointLater calls UpdateCheckpoint in a goroutine.
func (s *site) checkpointLater(client *PartitionClient, event *azeventhubs.ReceivedEventData) <-chan error {
	ctx := s.within(10 * patience)
	result := make(chan error, 1)
	go func() { result <- client.UpdateCheckpoint(ctx, event, nil) }()

	return result
}

func (s *site) close(client *PartitionClient) {
	s.t.Helper()
	require.NoError(s.t, client.Close(s.t.Context()))
}

func numbersOf(events []*azeventhubs.ReceivedEventData) (numbers []int64) {
	for _, event := range events {
		numbers = append(numbers, event.SequenceNumber)
	}

	return numbers
}
