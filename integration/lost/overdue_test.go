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
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/record"
)

// These tests have a request that waits out the outage, and reaches the new etcd before its store has a new lease.

// lateOwner owns partition 0, and returns when the new etcd's revision proves nothing.
type lateOwner struct {
	*site

	link   *etcdsim.Link
	claim  *etcdstore.Claim
	stored string // its checkpoint in the old etcd
}

func newLateOwner(s *site) *lateOwner {
	ctx := s.t.Context()
	client, link := s.etcd.Client(func(config *clientv3.Config) {
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(delayGrants))
	})

	store, err := etcdstore.New(ctx, client, &etcdstore.Options{Logger: s.log, Clock: testkit.Clock()})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = store.Close(context.Background()) })

	claims, err := store.Claim(ctx, s.group, "a", []string{"0"}, nil)
	require.NoError(s.t, err)
	require.NoError(s.t, claims[0].Checkpoint(ctx, tenure.At(20)))

	return &lateOwner{site: s, link: link, claim: claims[0], stored: s.record("checkpoint/0")}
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

// missLoss cuts the owner off while etcd is replaced, and another survivor pauses the partition.
func (o *lateOwner) missLoss() {
	o.link.Refuse()
	o.lose()
	o.passOldRevision()

	o.put("control/pause/0", record.EncodeLossPause())
	o.put("control/lost", string(record.Encode(record.Loss{Revision: oldRevision, NoticedAt: time.Now()})))
}

// requirePutsBack requires that the owner restores its checkpoint, and lifts the pause.
func (o *lateOwner) requirePutsBack() {
	o.t.Helper()

	elapse(settle)
	require.Equal(o.t, o.stored, o.record("checkpoint/0"))
	require.Empty(o.t, o.pausedByLoss())
}

func TestOverdueCheckpoint_InEmptyEtcdKeepsCheckpoint(t *testing.T) {
	run(t, func(s *site) {
		o := newLateOwner(s)
		o.missLoss()

		o.link.Heal()
		require.ErrorIs(s.t, o.claim.Checkpoint(s.t.Context(), tenure.At(21)), tenure.ErrOwnershipLost)
		o.requirePutsBack()
	})
}

func TestOverdueCheckpoint_TakesNoOtherOwnerForSuccessor(t *testing.T) {
	run(t, func(s *site) {
		o := newLateOwner(s)
		o.missLoss()

		// A new process or a stale former owner has the partition, and has started it in the wrong place.
		s.put("ownership/0", `{"owner_id":"b"}`)
		s.put("checkpoint/0", `{"sequence_number":90,"owner_id":"b"}`)

		o.link.Heal()
		require.ErrorIs(s.t, o.claim.Checkpoint(s.t.Context(), tenure.At(21)), tenure.ErrOwnershipLost)
		o.requirePutsBack()
	})
}

func TestOverdueRelease_InEmptyEtcdKeepsCheckpoint(t *testing.T) {
	run(t, func(s *site) {
		o := newLateOwner(s)
		o.missLoss()

		o.link.Heal()
		require.NoError(s.t, o.claim.Release(s.t.Context(), tenure.Position{}))
		o.requirePutsBack()
	})
}

func TestOverdueCheckpoint_IsNotPutBackAfterLaterLoss(t *testing.T) {
	run(t, func(s *site) {
		o := newLateOwner(s)

		// The owner loses its lease in an ordinary way, and learns of its successor.
		o.link.Refuse()
		elapse(outage)
		s.put("ownership/0", `{"owner_id":"b"}`)

		o.link.Heal()
		require.ErrorIs(s.t, o.claim.Checkpoint(s.t.Context(), tenure.At(21)), tenure.ErrOwnershipLost)
		elapse(settle)

		// Only the successor can vouch for the partition.
		s.lose()
		elapse(settle)
		require.Empty(s.t, s.record("checkpoint/0"))
	})
}
