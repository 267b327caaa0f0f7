//go:build integration

package eventhubs_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// The SDK's client has no method that returns its consumer group. NewProcessor assumes that the SDK's Processor passes
// the names to ListOwnership before it calls anything else.
func TestNewProcessor_FindsItsGroup(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct{ suffix, hub string }{
		"with EntityPath":    {suffix: ";EntityPath=payments"},
		"without EntityPath": {hub: "payments"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newHubTest(t, hubsim.Options{Hub: "payments", Groups: []string{"Billing"}, Partitions: 1, Events: 1})

			client, err := azeventhubs.NewConsumerClientFromConnectionString(
				s.hub.ConnectionString()+test.suffix, test.hub, "Billing", nil)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, client.Close(context.Background())) })

			p := s.openProcessor("a", processorProgram{starts: fromEarliest, client: client})
			require.EqualValues(t, 0, p.handleNext("0"))

			// The checkpoint is where a consumer or the gateway would look for it.
			group := tenure.Group{Namespace: "localhost", Stream: "payments", Name: "billing"}
			checkpoints, err := s.store().ListCheckpoints(t.Context(), group)
			require.NoError(t, err)
			require.Len(t, checkpoints, 1)
		})
	}
}

// The dialer in the SDK's example for WebSockets closes its connection when the context of the dial is canceled. The
// first dial happens in NewProcessor, whose context newProcessor cancels.
func TestNewProcessor_KeepsConnectionThatIsTiedToItsContext(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 1})

	// The SDK only needs a stream of bytes, so TCP can stand in for the WebSocket.
	var dials atomic.Int64
	dial := func(ctx context.Context, _ azeventhubs.WebSocketConnParams) (net.Conn, error) {
		dials.Add(1)

		conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.hub.Address())
		if err == nil {
			context.AfterFunc(ctx, func() { _ = conn.Close() })
		}

		return conn, err
	}

	client, err := azeventhubs.NewConsumerClientFromConnectionString(s.connectionString(), "",
		azeventhubs.DefaultConsumerGroup, &azeventhubs.ConsumerClientOptions{NewWebSocketConn: dial})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close(context.Background()) }) // fails if the dialer has closed the connection

	p := s.openProcessor("a", processorProgram{starts: fromEarliest, client: client})
	require.EqualValues(t, 0, p.handleNext("0"))
	require.EqualValues(t, 1, dials.Load())
}

// The SDK's default would pass over the backlog if the prefix is wrong, or an import was forgotten.
func TestNewProcessor_FailsInNewGroupWithoutStart(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})

	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()

	// Run names the choices, and logs its error too, because many programs drop it.
	core, logs := observer.New(zap.ErrorLevel)
	processor := s.newProcessor("a", processorProgram{log: core})
	err := processor.Run(ctx)
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "Earliest or Latest")
	require.Equal(t, 1, logs.FilterMessage("the Processor has failed").Len())

	// The program's loop ends.
	require.Nil(t, processor.NextPartitionClient(ctx))
	require.NoError(t, ctx.Err())

	// Nothing is stored, so a restart fails in the same way.
	stored, err := etcdtest.NewClient(t, s.etcd).Get(ctx, "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, stored.Kvs)
}

func TestNewProcessor_NeedsNoStartInGroupWithCheckpoints(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})

	// An import has stored a checkpoint for only one partition.
	require.NoError(t, s.store().SetCheckpoint(t.Context(),
		tenure.Checkpoint{Group: record.FoldGroup(s.group()), PartitionID: "0", Position: tenure.At(4)}))

	p := s.openProcessor("a", processorProgram{})
	require.EqualValues(t, 5, p.handleNext("0"))
	require.EqualValues(t, 0, p.handleNext("1"))
}

func TestNewProcessor_LooksUpLatestOnce(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	s.hub.Append("0", 10)

	core, logs := observer.New(zap.WarnLevel)
	latest := processorProgram{starts: fromLatest, member: balancer.Options{Prefix: "/processors"}, log: core}

	// A new group passes over these events, and stops before another one arrives.
	s.openProcessor("a", latest).stop()

	// During its restart, the hub grows and gets events.
	s.hub.Grow(3)
	for _, partition := range []string{"0", "1", "2"} {
		s.hub.Append(partition, 5)
	}

	p := s.openProcessor("b", latest)
	require.EqualValues(t, 10, p.handleNext("0"))
	require.EqualValues(t, 0, p.handleNext("1"))
	require.EqualValues(t, 0, p.handleNext("2"))

	// Only the first run has warned.
	p.stop()
	require.Equal(t, 1, logs.FilterMessageSnippet(passesOverEvents).Len())

	// All of that has used the member's prefix.
	elsewhere, err := etcdtest.NewClient(t, s.etcd).Get(t.Context(), "/tenure/v1/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, elsewhere.Kvs)
}

func TestNewProcessor_KeepsOtherStartPositions(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 3, Events: 30})

	p := s.openProcessor("a", processorProgram{starts: azeventhubs.StartPositions{
		Default: azeventhubs.StartPosition{Earliest: new(true)},
		PerPartition: map[string]azeventhubs.StartPosition{
			"1": {SequenceNumber: new(int64(4))},
			"2": {Latest: new(true)},
		},
	}})

	s.hub.Append("2", 1)
	require.EqualValues(t, 0, p.handleNext("0"))
	require.EqualValues(t, 5, p.handleNext("1"))
	require.EqualValues(t, 10, p.handleNext("2"))
}

// The Processor recognizes such an offset by the text of the SDK's error.
func TestNewProcessor_StartsOverAtForeignOffset(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})

	before := s.openProcessor("a", processorProgram{starts: fromLatest})
	s.hub.Append("0", 1)
	require.EqualValues(t, 10, before.handleNext("0"))
	before.stop()

	// The namespace gets geo-replication, and rejects the checkpoint's offset from then on.
	s.hub.Promote(0)
	s.hub.Append("0", 1)

	core, logs := observer.New(zap.WarnLevel)
	after := s.openProcessor("b", processorProgram{starts: fromLatest, log: core})
	require.EqualValues(t, 0, after.handleNext("0"))
	after.stop()
	require.Equal(t, 1, logs.FilterMessageSnippet("geo-replication").Len())

	// The new checkpoint has an offset that the hub accepts.
	require.EqualValues(t, 1, s.openProcessor("c", processorProgram{starts: fromLatest}).handleNext("0"))
}

// All events of an added partition are newer than the group, so its start at the latest event does not apply.
func TestNewProcessor_ReadsAddedPartitionsWhileRunning(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})

	a := s.joinProcessor("a", processorProgram{
		starts: fromLatest, member: balancer.Options{SourceInterval: 200 * time.Millisecond},
	})
	awaitCheckpoint(t, s, "0", -1)

	s.hub.Grow(3)
	s.hub.Append("", 30)
	a.awaitAllAndStop(s)

	s.requireOnceInOrder()
	require.Len(t, s.handled, 3)
}

func TestNewProcessor_FindsRecreatedHub(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})

	before := s.openProcessor("a", processorProgram{starts: fromLatest})
	s.hub.Append("0", 1)
	require.EqualValues(t, 10, before.handleNext("0"))
	before.stop()

	s.hub.Recreate(1)
	s.hub.Append("0", 30)

	after := s.openProcessor("b", processorProgram{starts: fromLatest})
	require.EqualValues(t, 0, after.handleNext("0"))
}

// The new hub rejects the position after event 29. The Processor then queries it, without waiting for its source.
func TestNewProcessor_ReadsShorterRecreatedHubWhileRunning(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 30})

	a := s.joinProcessor("a", processorProgram{starts: fromEarliest, member: balancer.Options{SourceInterval: time.Hour}})
	awaitCheckpoint(t, s, "0", 29)

	s.reset()
	s.hub.Recreate(1)
	s.hub.Append("0", 5)
	a.awaitAllAndStop(s)

	s.requireOnceInOrder()
}

// The new hub accepts the position after event 29, and the SDK reconnects there without an error.
func TestNewProcessor_ReadsLongerRecreatedHubWhileRunning(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 30})

	// The client reaches the hub through a proxy.
	link := faultproxy.New(t, s.hub.Address())
	dial := func(ctx context.Context, _ azeventhubs.WebSocketConnParams) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", link.Addr())
	}

	client, err := azeventhubs.NewConsumerClientFromConnectionString(s.connectionString(), "",
		azeventhubs.DefaultConsumerGroup,
		&azeventhubs.ConsumerClientOptions{NewWebSocketConn: dial, RetryOptions: quickRetries})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, client.Close(context.Background())) })

	a := s.joinProcessor("a", processorProgram{
		starts: fromEarliest, client: client, member: balancer.Options{SourceInterval: 2 * time.Second},
	})
	awaitCheckpoint(t, s, "0", 29)
	s.reset()

	// The network is down until the new hub has more events than the old one had.
	link.Cut()
	s.hub.Recreate(1)
	s.hub.Append("0", 50)
	link.Heal(faultproxy.DropHeld)

	// The program may get events 30 to 49 first. But then it gets all of them.
	s.await("the new hub is read from its first event", func() bool {
		var numbers []int64
		for _, h := range s.handled["0"] {
			numbers = append(numbers, h.sequence)
		}

		return slices.Equal(numbers[max(0, len(numbers)-50):], harness.NumbersBelow(50))
	})
	a.stop()

	// The last checkpoint belongs to the new hub.
	s.hub.Append("0", 1)
	require.EqualValues(t, 50, s.openProcessor("b", processorProgram{}).handleNext("0"))
}

func TestNewProcessor_HealsItsGroup(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})

	// The empty etcd must not reach the old revision before the Processor has returned.
	etcd := etcdtest.StartProcesses(t, 1)
	s.etcd = etcd.Endpoints()
	client := etcd.Client(t)
	for range 100 {
		_, err := client.Put(t.Context(), "key", "")
		require.NoError(t, err)
	}

	before := s.openProcessor("a", processorProgram{starts: fromLatest})
	s.hub.Append("0", 1)
	require.EqualValues(t, 10, before.handleNext("0"))

	// Events arrive while etcd is replaced. A new group would start after them.
	etcd.Wipe(0)
	s.hub.Append("0", 5)
	etcd.Restart(0)

	require.Eventually(t, func() bool {
		found, err := client.Get(t.Context(), "/tenure/v1/", clientv3.WithPrefix())
		isCheckpoint := func(kv *mvccpb.KeyValue) bool { return strings.HasSuffix(string(kv.Key), "/checkpoint/0") }

		return err == nil && slices.ContainsFunc(found.Kvs, isCheckpoint)
	}, awaitTimeout, 50*time.Millisecond)
	before.stop()

	after := s.openProcessor("b", processorProgram{starts: fromLatest})
	require.EqualValues(t, 11, after.handleNext("0"))
}

// A program that waits in UpdateCheckpoint does the right thing. The advice to close its client would blame it for an
// outage of etcd, and following it would repeat the batch.
func TestNewProcessor_DoesNotBlameProgramThatWaitsForCheckpoint(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 2})
	link := faultproxy.New(t, strings.TrimPrefix(s.etcd[0], "http://"))

	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()

	core, logs := observer.New(zap.WarnLevel)
	p := s.openProcessor("a", processorProgram{
		starts: fromEarliest, endpoints: []string{"http://" + link.Addr()}, log: core,
	})
	events, err := p.partitions["0"].ReceiveEvents(ctx, 1, nil)
	require.NoError(t, err)

	// etcd stops responding, so the checkpoint of partition 0 waits. The program neglects partition 1.
	link.Silence()
	stored := make(chan error, 1)
	go func() { stored <- p.partitions["0"].UpdateCheckpoint(ctx, events[0], nil) }()

	// Both partitions drain. The warning about partition 1 shows that the Processor's patience is over.
	p.cancel()
	warnings := func(partition string) int {
		return logs.FilterMessageSnippet("program closes").FilterField(zap.String("partition", partition)).Len()
	}
	require.Eventually(t, func() bool { return warnings("1") > 0 }, awaitTimeout, 20*time.Millisecond)

	link.Heal(faultproxy.DeliverHeld)
	require.NoError(t, <-stored)
	p.stop()
	require.Zero(t, warnings("0"))
}
