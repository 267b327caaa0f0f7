//go:build integration

package eventhubs_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/shell"
)

// Links and connections are lost repeatedly. No progress is checkpointed, so events would be repeated if a partition
// did not continue after the last handled event.
func TestEventHubs_LinkLossRepeatsNothing(t *testing.T) {
	t.Parallel()
	for name, retries := range map[string]azeventhubs.RetryOptions{
		"reconnected by the SDK": quickRetries, "reconnected by the consumer": noRetries,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const partitions = 4
			s := newHubTest(t, hubsim.Options{Partitions: partitions, AppendRate: 1000})
			p := program{retries: &retries}
			p.options.CheckpointInterval, p.options.CheckpointCount = time.Hour, 1_000_000
			a := s.join("a", p)
			for _, fault := range slices.Repeat([]func() int{s.hub.DetachLinks, s.hub.DropConnections}, 5) {
				s.awaitLinks(partitions)
				require.Positive(t, fault())
				s.hub.Append("", partitions)
				s.awaitAll()
			}
			checkpoints, err := openStore(t, s).ListCheckpoints(t.Context(), record.FoldGroup(s.group()))
			require.NoError(t, err)
			for _, c := range checkpoints {
				require.Equal(t, int64(-1), c.Position.SequenceNumber(), "only the start is stored")
			}
			a.stop()
			s.requireOnceInOrder()
			require.NotContains(t, s.events["a"], "failed")
		})
	}
}

// awaitLinks waits until the hub has this number of receivers.
func (s *hubTest) awaitLinks(links int) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return len(s.hub.Receivers()) == links }, awaitTimeout, 5*time.Millisecond)
}

func openStore(t *testing.T, s *hubTest) *groupstest.Store {
	t.Helper()
	store, err := groupstest.New(etcdtest.NewClient(t, s.etcd), nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.WithoutCancel(t.Context()))) })
	return store
}

// failureRecorder records the errors of failed handlers.
type failureRecorder struct {
	mu    sync.Mutex
	all   []error
	added chan struct{} // buffers one signal
}

func newFailureRecorder() *failureRecorder { return &failureRecorder{added: make(chan struct{}, 1)} }

func (f *failureRecorder) record(event balancer.Event) {
	if event.Kind != balancer.EventFailed {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all = append(f.all, event.Err)
	select {
	case f.added <- struct{}{}:
	default:
	}
}

// await waits for a failure that wraps wanted.
func (f *failureRecorder) await(t *testing.T, wanted error) error {
	t.Helper()
	timeout := time.After(awaitTimeout)
	for {
		f.mu.Lock()
		for _, err := range f.all {
			if errors.Is(err, wanted) {
				f.mu.Unlock()
				return err
			}
		}
		f.mu.Unlock()
		select {
		case <-f.added:
		case <-timeout:
			t.Fatalf("no failure is %q: %v", wanted, f.all)
		}
	}
}

// A handler fails. Only the failed event is repeated, even though the partition started at the latest event and no
// handled event had been checkpointed.
func TestEventHubs_HandlerFailureLosesNothing(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 5})
	failed := newFailureRecorder()
	var fails atomic.Bool
	fails.Store(true)
	a := s.join("a", program{
		latest: true,
		options: consumer.Options{
			CheckpointInterval: time.Hour, OnEvent: failed.record,
		},
		handle: func(_ context.Context, event hubEvent) error {
			if (event.SequenceNumber == 5 || event.SequenceNumber == 8) && fails.Load() {
				return errHandler
			}
			return nil
		},
	})
	awaitCheckpoint(t, s, "0", 4) // where the partition starts
	s.hub.Append("0", 5)
	_ = failed.await(t, errHandler)
	fails.Store(false)
	s.await("the first event is handled", func() bool { return len(s.handled["0"]) > 0 })
	s.awaitAll()
	a.stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, h := range s.handled["0"] {
		require.Equal(t, int64(5+i), h.sequence)
	}
}

var errHandler = errors.New("the handler failed")

// awaitCheckpoint waits until a partition has a checkpoint with this sequence number.
func awaitCheckpoint(t *testing.T, s *hubTest, partition string, sequence int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()
	client := etcdtest.NewClient(t, s.etcd)
	for response := range client.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(1)) {
		for _, c := range checker.Changes(response.Events) {
			if c.Kind == checker.Checkpoint && c.Partition == partition && c.SequenceNumber == sequence {
				return
			}
		}
	}
	t.Fatalf("partition %s has no checkpoint at %d", partition, sequence)
}

// A partition starts at the latest event only once. Events that arrive while no consumer runs are read later.
func TestEventHubs_StoresLatestStartPosition(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	s.hub.Append("1", 10) // partition 0 stays empty
	a := s.join("a", program{latest: true})
	awaitCheckpoint(t, s, "0", -1)
	awaitCheckpoint(t, s, "1", 9)
	a.stop()
	s.hub.Append("", 20)
	b := s.join("b", program{latest: true})
	s.awaitAll()
	b.stop()
	require.Equal(t, int64(0), s.handled["0"][0].sequence)
	require.Equal(t, int64(10), s.handled["1"][0].sequence)
	require.Len(t, s.handled["0"], 10)
	require.Len(t, s.handled["1"], 10)
}

// The SDKs start at the latest event if there is no checkpoint. So a consumer stores its start before it has handled
// anything, in case one of them takes over. Events that had expired before that are not reported as lost.
func TestEventHubs_StoresEarliestStartPosition(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	s.hub.Append("1", 10)
	s.hub.Expire("1", 10)
	a := s.join("a", program{})
	awaitCheckpoint(t, s, "0", -1)
	awaitCheckpoint(t, s, "1", 9)
	a.stop()
	s.hub.Append("", 20)
	core, logs := observer.New(zap.WarnLevel)
	b := s.join("b", program{log: core})
	s.awaitAll()
	b.stop()
	require.Len(t, s.handled["0"], 10)
	require.Len(t, s.handled["1"], 10)
	require.Empty(t, logs.FilterMessageSnippet("expired").All())
}

// A hub was deleted and recreated, and a checkpoint without a sequence number is past its end. The error names the
// partition and the fix, and the fix works. Other partitions are still read.
func TestEventHubs_ReportsRejectedStartOffset(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})
	require.NoError(t, openStore(t, s).SetCheckpoint(t.Context(), tenure.Checkpoint{
		Group: record.FoldGroup(s.group()), PartitionID: "1", Position: tenure.AtOffset("99999"),
	}))
	failed := newFailureRecorder()
	a := s.join("a", program{retries: &noRetries, options: consumer.Options{
		OnEvent: failed.record,
	}})
	err := failed.await(t, eventhubs.ErrStartRefused)
	group := record.FoldGroup(s.group()).String()
	require.ErrorContains(t, err, "partition 1 of "+group+" cannot start after offset 99999")
	require.ErrorContains(t, err, "tenure checkpoint reset "+shell.Quote(group)+" 1 --to earliest --force. ")
	s.await("the other partition is read", func() bool { return len(s.handled["0"]) == 10 })

	_, err = s.command("checkpoint", "reset", group, "1", "--to", "earliest", "--force")
	require.NoError(t, err)
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()
}

// Another program reads a partition with a higher owner level. The consumer reports it, and continues when the other
// program has stopped.
func TestEventHubs_RecoversFromStolenLink(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})
	failed := newFailureRecorder()
	a := s.join("a", program{options: consumer.Options{
		CheckpointInterval: time.Hour, OnEvent: failed.record,
	}})
	s.awaitAll()
	other, err := s.client("other", quickRetries).NewPartitionClient("1", &azeventhubs.PartitionClientOptions{
		StartPosition: fromEarliest.Default, OwnerLevel: new(int64(1 << 40)),
	})
	require.NoError(t, err)
	_, err = other.ReceiveEvents(t.Context(), 1, nil)
	require.NoError(t, err)
	require.ErrorContains(t, failed.await(t, consumer.ErrTakenOver), "partition 1 of")
	s.hub.Append("1", 10)
	require.NoError(t, other.Close(t.Context()))
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder() // The handled events were checkpointed.
}

// A plain handler opens the stream itself, and writes each checkpoint and its own count in one transaction.
func TestEventHubs_StreamInPlainHandler(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})
	join := func(name string) (stop func()) {
		stream := s.openStream(s.hub.HubConnectionString(), eventhubs.Options{})
		count := func(ctx context.Context, p *balancer.Partition) error {
			reader, err := stream.Open(ctx, &consumer.Partition{ID: p.ID(), FencingToken: p.FencingToken()}, p.Position())
			if err != nil {
				return err
			}
			defer reader.Close() //nolint:errcheck // It has only received.
			for ctx.Err() == nil {
				page, err := reader.Read(ctx, 1)
				if err != nil {
					return err
				}
				for _, event := range page.Events {
					n := event.Value.SequenceNumber
					count := clientv3.OpPut("/counts/"+p.ID(), strconv.FormatInt(n, 10))
					if err := p.Checkpoint(event.Position, count); err != nil {
						return err
					}
					s.recordHandled(p.ID(), handledEvent{name, n}, false)
				}
			}
			return nil
		}
		member, err := balancer.New(etcdtest.NewClient(t, s.etcd), stream.Group(), stream.Partitions, count,
			&balancer.Options{OwnerID: name, LeaseTTL: lastingTTL})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- member.Run(ctx) }()
		return func() {
			cancel()
			require.NoError(t, <-ended)
		}
	}
	stopA := join("a")
	s.awaitShares(map[string]int{"a": 4})
	stopB := join("b")
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	stopA()
	s.awaitShares(map[string]int{"b": 4})
	stopB()
	s.requireOnceInOrder()
	counts, err := etcdtest.NewClient(t, s.etcd).Get(t.Context(), "/counts/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, counts.Kvs, 4)
	for _, kv := range counts.Kvs {
		handled := s.handled[strings.TrimPrefix(string(kv.Key), "/counts/")]
		require.Equal(t, strconv.FormatInt(handled[len(handled)-1].sequence, 10), string(kv.Value))
	}
}

// A consumer is disconnected from etcd, but not from Event Hubs. It stops before another one starts.
func TestEventHubs_StopsWhenDisconnectedFromEtcd(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	proxy := faultproxy.New(t, strings.TrimPrefix(s.etcd[0], "http://"))
	a := s.join("a", program{
		endpoints: []string{"http://" + proxy.Addr()},
		options:   consumer.Options{LeaseTTL: expiringTTL},
	})
	s.awaitShares(map[string]int{"a": 4})
	b := s.join("b", program{})
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	proxy.Silence()
	s.awaitShares(map[string]int{"b": 4})
	proxy.Heal(faultproxy.DeliverHeld)
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	s.awaitAll()
	a.stop()
	b.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
	require.Empty(t, s.late)
	s.requireMaxMoves(4) // b joins, a is disconnected, a is back, a stops
}

// requireMaxMoves fails if the events of a partition alternate between consumers more than limit times, as with two
// concurrent readers.
func (s *hubTest) requireMaxMoves(limit int) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for partition, handled := range s.handled {
		moves := 0
		for i := 1; i < len(handled); i++ {
			if handled[i].by != handled[i-1].by {
				moves++
			}
		}
		require.LessOrEqual(s.t, moves, limit, "moves of partition %s", partition)
	}
}

// Event Hubs is unreachable when a consumer starts. The consumer waits for it, but exits if the host is unknown.
func TestEventHubs_UnreachableAtStartup(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})
	road := faultproxy.New(t, s.hub.Address())
	road.Cut()
	at := func(address string) *eventhubs.Stream {
		return s.openStream(strings.Replace(s.hub.HubConnectionString(), s.hub.Address(), address, 1),
			eventhubs.Options{Client: azeventhubs.ConsumerClientOptions{RetryOptions: quickRetries}})
	}
	core, logs := observer.New(zap.WarnLevel)
	a := s.join("a", program{opened: at(road.Addr()), log: core})
	require.Eventually(t, func() bool {
		return logs.FilterMessage("source failed (will retry)").Len() > 0
	}, awaitTimeout, 10*time.Millisecond)
	require.Contains(t, logs.FilterMessage("source failed (will retry)").All()[0].ContextMap()["error"],
		"event hubs cannot be reached")
	road.Heal(faultproxy.DropHeld)
	a.awaitAllAndStop(s)

	c, err := consumer.New(etcdtest.NewClient(t, s.etcd), at("no-such-host.invalid:5672"), s.handler("b", nil), nil)
	require.NoError(t, err)
	require.ErrorContains(t, c.Run(t.Context()), "no-such-host.invalid")
}

// The consumer group does not exist. The consumer exits with an error instead of retrying forever.
func TestConsume_ExitsOnUnknownConsumerGroup(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Groups: []string{"billing"}})
	consumer := s.startConsume("--group", "orders/biling")
	_, err := consumer.next()
	require.ErrorIs(t, err, io.EOF)
	require.Error(t, consumer.cmd.Wait())
	require.Contains(t, consumer.stderr.String(), "there is no such consumer group")
	require.Contains(t, consumer.stderr.String(), "create biling in event hub orders")
}

// A consumer waits for the first event of an empty partition. Its link then stays open but delivers no more events. The
// consumer opens a new link, gets the event, and logs the reason.
func TestEventHubs_ReopensStalledLink(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	core, logs := observer.New(zap.WarnLevel)
	p := program{log: core}
	p.stream.StartPositions.Default = azeventhubs.StartPosition{SequenceNumber: new(int64(0)), Inclusive: true}
	p.stream.SilenceLimit = 200 * time.Millisecond
	a := s.join("a", p)
	require.Eventually(t, func() bool { return len(s.hub.Receivers()) == 1 }, awaitTimeout, 10*time.Millisecond)
	require.Empty(t, logs.All())
	s.hub.Append("0", 1)
	s.awaitAll()
	s.hub.Mute("0")
	s.hub.Append("0", 1)
	s.awaitAll()
	failed := logs.FilterMessage("reading failed (will retry)").All()
	require.NotEmpty(t, failed)
	require.Contains(t, failed[0].ContextMap()["error"], "delivers no events")
	a.stop()
	s.requireOnceInOrder()
}
