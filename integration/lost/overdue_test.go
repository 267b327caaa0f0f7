package lost

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/record"
)

// These tests have a request that waits out an outage, and reaches etcd before its store has a new lease.

const positionLost = "position that etcd may have lost"

func withSlowGrants(config *clientv3.Config) {
	config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(delayGrants))
}

// delayGrants lets other requests overtake the grant of a lease.
func delayGrants(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	err := send(ctx, method, request, response, conn, options...)
	if _, isGrant := request.(*pb.LeaseGrantRequest); isGrant && err == nil {
		sleep(ctx, time.Second)
	}

	return err
}

// overdueOwner owns partition 0 with the checkpoint 20.
type overdueOwner struct {
	link    *etcdsim.Link
	request func() // It tells the store that the partition is lost.
	close   func(context.Context) error
}

// forEachOverdueRequest runs a test for each request with which a former owner can learn of its successor.
func forEachOverdueRequest(t *testing.T, test func(*site, overdueOwner)) {
	t.Helper()

	for name, request := range map[string]func(context.Context, *etcdstore.Claim) error{
		"checkpoint":      func(ctx context.Context, c *etcdstore.Claim) error { return c.Checkpoint(ctx, tenure.At(21)) },
		"release":         func(ctx context.Context, c *etcdstore.Claim) error { return c.Release(ctx, tenure.Position{}) },
		"last checkpoint": func(ctx context.Context, c *etcdstore.Claim) error { return c.Release(ctx, tenure.At(21)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			run(t, func(s *site) {
				ctx := s.t.Context()
				client, link := s.etcd.Client(withSlowGrants)
				store, err := etcdstore.New(ctx, client, &etcdstore.Options{Logger: s.log, Clock: testkit.Clock()})
				require.NoError(s.t, err)
				s.t.Cleanup(func() { _ = store.Close(context.Background()) })

				claims, err := store.Claim(ctx, s.group, "a", []string{"0"}, nil)
				require.NoError(s.t, err)
				require.NoError(s.t, claims[0].Checkpoint(ctx, tenure.At(20)))

				test(s, overdueOwner{link: link, close: store.Close, request: func() { _ = request(ctx, claims[0]) }})
			})
		})
	}

	t.Run("Processor", func(t *testing.T) {
		t.Parallel()

		run(t, func(s *site) {
			store, link := newOverdueProcessor(s)
			c := tenure.Checkpoint{Group: s.group, PartitionID: "0", Position: tenure.At(21)}
			request := func() { _ = store.UpdateCheckpoint(s.t.Context(), c) }

			test(s, overdueOwner{link: link, close: store.Close, request: request})
		})
	})
}

func newOverdueProcessor(s *site) (*etcdstore.CheckpointStore, *etcdsim.Link) {
	ctx := s.t.Context()
	client, link := s.etcd.Client(withSlowGrants)
	store, err := etcdstore.NewCheckpointStore(ctx, client, s.storeOptions())
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = store.Close(context.Background()) })

	_, err = store.ListOwnership(ctx, s.group)
	require.NoError(s.t, err)

	won, err := store.ClaimOwnership(ctx, []tenure.Ownership{{Group: s.group, PartitionID: "0", OwnerID: "a"}})
	require.NoError(s.t, err)
	require.Len(s.t, won, 1)

	_, err = store.ListCheckpoints(ctx, s.group)
	require.NoError(s.t, err)
	require.NoError(s.t,
		store.UpdateCheckpoint(ctx, tenure.Checkpoint{Group: s.group, PartitionID: "0", Position: tenure.At(20)}))

	return store, link
}

// succeed cuts the owner off until its lease has expired. Then b takes the partition, and advances to 90.
func (s *site) succeed(o overdueOwner) *etcdsim.Link {
	o.link.Refuse()
	elapse(outage)

	ctx := s.t.Context()
	client, link := s.etcd.Client()
	store, err := etcdstore.New(ctx, client, &etcdstore.Options{Logger: s.log, Clock: testkit.Clock()})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = store.Close(context.Background()) })

	claims, err := store.Claim(ctx, s.group, "b", []string{"0"}, nil)
	require.NoError(s.t, err)
	require.NoError(s.t, claims[0].Checkpoint(ctx, tenure.At(90)))

	return link
}

func TestOverdueRequest_ThenCloseLogsNoPosition(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		s.succeed(o)

		// etcd is healthy, and has lost nothing. The program ends because it has lost its partition.
		o.link.Heal()
		o.request()
		require.NoError(s.t, o.close(s.t.Context()))
		require.Empty(s.t, s.logs.FilterMessage(positionLost).All())
	})
}

func TestOverdueRequest_KnownSuccessorKeepsItsCheckpoint(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		successor := s.succeed(o)
		stored := s.record("checkpoint/0")

		// The former owner reaches the old etcd for a moment, and learns of its successor.
		o.link.Heal()
		o.request()
		o.link.Refuse()
		elapse(time.Minute)

		// It is the first to return after a loss.
		successor.Refuse()
		s.lose()
		o.link.Heal()
		elapse(10 * time.Second)
		successor.Heal()

		elapse(settle)
		require.Equal(s.t, stored, s.record("checkpoint/0"))
	})
}

func TestOverdueRequest_KeepsOperatorsResetInOrdinaryOutage(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		// The group has had a loss before.
		s.put("control/lost", `{"revision":100}`)

		o.link.Refuse()
		elapse(outage)
		s.rewrite("0", tenure.At(5))
		stored := s.record("checkpoint/0")

		o.link.Heal()
		o.request()
		elapse(settle)
		require.Equal(s.t, stored, s.record("checkpoint/0"))
		require.Empty(s.t, s.logs.FilterMessage(positionLost).All())
	})
}

// missLoss cuts a link while etcd is replaced, and another survivor pauses the partition. The new etcd's revision
// then proves nothing.
func (s *site) missLoss(link *etcdsim.Link) {
	link.Refuse()
	s.lose()
	s.passOldRevision()
	s.pauseAsSurvivor()
}

func (s *site) pauseAsSurvivor() {
	s.put("control/pause/0", record.EncodeLossPause())
	s.put("control/lost", string(record.Encode(record.Loss{Revision: oldRevision, NoticedAt: time.Now()})))
}

// startElsewhere stands for a new process or a stale former owner, which has the partition in the wrong place.
func (s *site) startElsewhere() {
	s.put("ownership/0", `{"owner_id":"b"}`)
	s.put("checkpoint/0", `{"sequence_number":90,"owner_id":"b"}`)
}

// requirePutBack requires that the partition gets a checkpoint back, and is no longer paused.
func (s *site) requirePutBack(stored string) {
	s.t.Helper()

	elapse(settle)
	require.Equal(s.t, stored, s.record("checkpoint/0"))
	require.Empty(s.t, s.pausedByLoss())
}

func TestOverdueRequest_PutsBackInEmptyEtcd(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		stored := s.record("checkpoint/0")
		s.missLoss(o.link)

		o.link.Heal()
		o.request()
		s.requirePutBack(stored)
	})
}

func TestOverdueRequest_PutsBackDespiteNewOwner(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		stored := s.record("checkpoint/0")
		s.missLoss(o.link)
		s.startElsewhere()

		o.link.Heal()
		o.request()
		s.requirePutBack(stored)
	})
}

func TestOverdueListing_PutsBackDespiteNewOwner(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		store, link := newOverdueProcessor(s)
		stored := s.record("checkpoint/0")
		s.missLoss(link)
		s.startElsewhere()

		link.Heal()
		_, err := store.ListOwnership(s.t.Context(), s.group)
		require.NoError(s.t, err)
		s.requirePutBack(stored)
	})
}

func TestOverdueRequest_IsForgottenWithNextLease(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		successor := s.succeed(o)

		o.link.Heal()
		o.request()
		elapse(settle)

		// Only the successor can vouch for the partition.
		successor.Refuse()
		s.missLoss(o.link)
		o.link.Heal()
		elapse(settle)
		require.Empty(s.t, s.record("checkpoint/0"))
	})
}

// The owner has started the partition in the wrong place, as the first process on an empty etcd.
func TestOverdueRequest_OfNewProcessLiftsNoPause(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		s.succeed(o)

		// A survivor pauses the group. The partition's owner from before the loss is dead.
		s.pauseAsSurvivor()

		o.link.Heal()
		o.request()
		elapse(settle)
		require.Equal(s.t, []string{"0"}, s.pausedByLoss(), s.record("checkpoint/0"))
	})
}

func TestOverdueRequest_OfNewProcessLiftsNoPauseAfterCompaction(t *testing.T) {
	t.Parallel()

	forEachOverdueRequest(t, func(s *site, o overdueOwner) {
		s.succeed(o)
		s.etcd.Compact()
		s.pauseAsSurvivor()

		o.link.Heal()
		o.request()
		elapse(settle)
		require.Equal(s.t, []string{"0"}, s.pausedByLoss(), s.record("checkpoint/0"))
	})
}

func TestConsumer_ThatStopsAfterOrdinaryOutageLogsNoPosition(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		newConsumers(s, consumer.StartAtLatest)

		s.cut("a")
		elapse(settle)

		s.reconnect("a")
		s.processes["a"].stop()
		require.Empty(s.t, s.logs.FilterMessage(positionLost).All())
	})
}
