package etcdstore

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/session"
)

// TestRelease_RetriedInBackground abandons a release that never reaches etcd. The lease is renewed for as long as the
// process lives, so the store must keep retrying.
func TestRelease_RetriedInBackground(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := claimAll(t, d.Store, d.group, "owner", harness.Partitions(20))
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	d.cut()
	require.Len(t, d.sent.IDs(), len(won))
	d.sent.Reset()
	var err error
	var returned sync.WaitGroup
	returned.Go(func() { err = d.Release(ctx, won...) })
	d.sent.AwaitRequest(t)
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.Empty(t, kept(d.Store, d.group))
	d.road.LoseConnection()
	awaitOwnerships(t, d.near, d.group, 0)
	requireKept(t, d.Store, d.group)
}

// TestAudit_ReleasesUnacknowledgedRestart leaves behind the record of a restart whose response was lost. The owner's
// next claim replaces it, or an audit deletes it.
func TestAudit_ReleasesUnacknowledgedRestart(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ids := harness.Partitions(20)
	won := claimAll(t, d.Store, d.group, "owner", ids)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var err error
	returned := d.dropResponses(t, len(won), func() {
		_, err = d.Claim(ctx, d.group, "owner", ids, &ClaimOptions{Restart: true})
	})
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	d.road.LoseConnection()
	again := claimAll(t, d.Store, d.group, "owner", ids[:10])
	requireLost(t, won...)
	awaitOwnerships(t, d.near, d.group, 10)
	requireKept(t, d.Store, d.group, ids[:10]...)
	require.NoError(t, again[0].Checkpoint(harness.Context(t), tenure.At(1)))
}

// requireLost requires that the claims have ended, and that their checkpoints are rejected.
func requireLost(t *testing.T, owned ...*Claim) {
	t.Helper()
	for _, o := range owned {
		require.ErrorIs(t, o.Checkpoint(harness.Context(t), tenure.At(1)), tenure.ErrOwnershipLost)
		<-o.Context().Done()
		require.Error(t, o.Err())
	}
}

// TestAudit_KeepsValidClaims audits a store whose claims are all valid, although some responses were lost.
func TestAudit_KeepsValidClaims(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ids := harness.Partitions(150)
	var err error
	returned := d.dropResponses(t, len(ids), func() { _, err = d.Claim(harness.Context(t), d.group, "owner", ids, nil) })
	d.road.LoseConnection()
	returned.Wait()
	require.NoError(t, err)
	var won []*Claim
	for range 3 {
		won = claimAll(t, d.Store, d.group, "owner", ids, &ClaimOptions{Restart: true})
		require.NoError(t, d.Audit(harness.Context(t)))
		requireKept(t, d.Store, d.group, ids...)
	}
	for _, o := range won {
		require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(1)))
	}
	requireKept(t, d.Store, d.group, ids...)
}

// putLate makes etcd apply delayed copies of abandoned claims.
func putLate(t *testing.T, s *Store, client *clientv3.Client, group tenure.Group, ids ...string) {
	t.Helper()
	term, err := s.session.Keeper.Term(harness.Context(t))
	require.NoError(t, err)
	wanted, err := s.wanted(group, "owner", ids, &ClaimOptions{})
	require.NoError(t, err)
	for _, c := range s.newAttempts(wanted, &ClaimOptions{}) {
		late := c.transaction(term.ID())
		answer, err := client.Txn(harness.Context(t)).If(late.If...).Then(late.Then...).Commit()
		require.NoError(t, err)
		require.True(t, answer.Succeeded)
	}
}

// TestAudit_LateClaimsAreDeleted delivers delayed copies of abandoned claims.
func TestAudit_LateClaimsAreDeleted(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	putLate(t, d.Store, d.direct, d.group, harness.Partitions(3)...)
	require.NoError(t, d.Audit(harness.Context(t)))
	awaitOwnerships(t, d.near, d.group, 0)
}

// An audit deletes a late claim while the log is blocked. The store's other calls do not wait for the log.
func TestAudit_BlockedLogDoesNotBlockCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		logs, read := make(chan struct{}, 1), make(chan struct{})
		core, _ := observer.New(zap.WarnLevel)
		log := zap.New(zapcore.RegisterHooks(core, func(zapcore.Entry) error {
			logs <- struct{}{}
			<-read
			return nil
		}))
		s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second), &Options{Logger: log})
		putLate(t, s, client, harness.Group(t), "0")

		var err error
		var audit sync.WaitGroup
		audit.Go(func() { err = s.Audit(t.Context()) })
		<-logs
		synctest.Wait()
		require.True(t, s.mu.TryLock())
		s.mu.Unlock()
		close(read)
		audit.Wait()
		require.NoError(t, err)
	})
}

// TestAudit_DetectsDeletedRecord deletes an ownership record. The audit ends the store's claim.
func TestAudit_DetectsDeletedRecord(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := claimAll(t, d.Store, d.group, "owner", harness.Partitions(3))
	_, err := d.direct.Delete(harness.Context(t), d.session.Keys.Key(d.group, record.KindOwnership, "1"))
	require.NoError(t, err)
	require.NoError(t, d.Audit(harness.Context(t)))
	requireKept(t, d.Store, d.group, "0", "2")
	requireLost(t, won[1])
	require.NoError(t, won[0].Err())
}

// An owner releases its partition while an earlier checkpoint is in flight, and its context is canceled before the
// final checkpoint is sent. The store still releases the partition.
func TestRelease_OutlivesContext(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		o := t.own(s, "ann")
		s.link.Cut(etcdsim.ToServer)
		require.ErrorIs(t, o.Checkpoint(t.within(time.Millisecond), tenure.At(1)), tenure.ErrOutcomeUnknown)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		err := o.Release(ctx, tenure.At(2))
		require.ErrorIs(t, err, context.Canceled)
		require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
		require.Empty(t, kept(s.Store, t.group))
		s.link.Heal()
		pass(5 * time.Second)
		require.Nil(t, t.etcd.Value(o.key))
		t.requirePosition(1)
	})
}

// An owner releases a partition while its restart is in flight. The restart does not bring the partition back.
func TestRelease_NotUndoneByRestart(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before", "after"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			group, sent := harness.Group(t), network.NewTxnCounter()
			s := startWithKeeper(t, etcdtest.NewClient(t, etcdtest.Shared(), sent.OnClient))
			won := claimAll(t, s, group, "owner", harness.Partitions(2))
			var once sync.Once
			release := func(*pb.TxnRequest) {
				once.Do(func() {
					sent.SetHooks(nil, nil)
					require.NoError(t, s.Release(harness.Context(t), won[0]))
				})
			}
			if when == "before" {
				sent.SetHooks(release, nil)
			} else {
				sent.SetHooks(nil, release)
			}
			again, err := s.Claim(harness.Context(t), group, "owner", harness.Partitions(2), &ClaimOptions{Restart: true})
			require.NoError(t, err)
			require.Equal(t, []string{"1"}, idsOf(again))
			awaitOwnerships(t, s, group, 1)
			requireKept(t, s, group, "1")
		})
	}
}

// Files and other partitions come and go for as long as a process lives.
func TestRelease_FreesPartitionState(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.NewClient(t, etcdtest.Shared()), harness.Group(t)
	s := startWithKeeper(t, client)
	won := claimAll(t, s, group, "owner", harness.Partitions(10))
	last := at(1)
	for i, o := range won {
		if i%2 == 0 {
			require.NoError(t, o.ReleaseWithCheckpoint(harness.Context(t), last))
		} else {
			require.NoError(t, o.WriteCheckpoint(harness.Context(t), last))
		}
	}
	require.NoError(t, s.Release(harness.Context(t), won...))
	requireAtRest(t, s)
	s.mu.Lock()
	require.Empty(t, s.entries)
	s.mu.Unlock()
	requireLost(t, won...)
	start, _, err := claimAll(t, s, group, "owner", []string{"0"})[0].StartCheckpoint()
	require.NoError(t, err)
	require.EqualValues(t, 1, start.Position.SequenceNumber())
}

// Another server steals an idle partition, and an operator deletes the record of another one. The store detects both
// without any call from the owner.
func TestClaim_DetectsLossWhileIdle(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.NewClient(t, etcdtest.Shared()), harness.Group(t)
	a, b := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second)), startWithKeeper(t, client)
	owned := claimAll(t, a, group, "a", harness.Partitions(3))
	take(t, b, "b", owned[0])
	_, err := client.Delete(harness.Context(t), a.session.Keys.Key(group, record.KindOwnership, "1"))
	require.NoError(t, err)
	<-owned[0].Context().Done()
	<-owned[1].Context().Done()
	require.ErrorIs(t, owned[0].Err(), tenure.ErrOwnershipLost)
	require.ErrorContains(t, owned[0].Err(), "taken by b")
	require.ErrorIs(t, context.Cause(owned[1].Context()), tenure.ErrOwnershipLost)
	require.ErrorContains(t, owned[1].Err(), "its record was deleted: an operator has released it by force")
	require.NoError(t, owned[2].Err())
}

// startInNamespace returns a store whose client adds a prefix to the keys of its KV. Its Lease does not remove that
// prefix from the keys that it lists.
func (t *simulation) startInNamespace(prefix string, interceptors ...grpc.UnaryClientInterceptor) simulatedStore {
	client, link := t.etcd.Client(func(c *clientv3.Config) {
		c.DialOptions = append(c.DialOptions, grpc.WithChainUnaryInterceptor(interceptors...))
	})
	client.KV = namespace.NewKV(client.KV, prefix)

	return simulatedStore{Store: startStore(t.T, client, t.keeper(client), &Options{Logger: zap.NewNop()}), link: link}
}

func TestAudit_DeletesOrphanIfOnlyKVHasNamespace(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"team/", "team", record.DefaultPrefix + "/team"} {
		t.Run(prefix, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				s := t.startInNamespace(prefix)
				key := prefix + s.session.Keys.Key(t.group, record.KindOwnership, "a/b")

				// etcd applies a claim, but its caller times out.
				s.link.Cut(etcdsim.ToClient)
				_, err := s.Claim(t.within(time.Second), t.group, "ann", []string{"a/b"}, nil)
				require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
				require.NotNil(t, t.etcd.Value(key))

				s.link.Heal()
				require.NoError(t, s.Audit(t.Context()))
				require.Nil(t, t.etcd.Value(key))
			})
		})
	}
}

// restoreCounter is a record on the lease, like a member's.
type restoreCounter struct {
	session.Leased

	key      string
	restores int
}

func (r *restoreCounter) Key() string { return r.key }

func (r *restoreCounter) Restore(context.Context) error {
	r.restores++
	return nil
}

func TestAudit_FindsItsRecordsIfOnlyKVHasNamespace(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		var rereads atomic.Int64
		s := t.startInNamespace("team/", func(
			ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			if hasText(request, "/ownership/") {
				rereads.Add(1)
			}

			return invoke(ctx, method, request, reply, conn, options...)
		})

		// The lease has an ownership and a member's record.
		s.session.Manage()
		o := t.own(s, "ann")
		member := &restoreCounter{key: s.session.Keys.Key(t.group, record.KindMember, "ann")}
		_, err := s.session.Client.Put(t.Context(), member.key, "", clientv3.WithLease(o.term.ID()))
		require.NoError(t, err)
		s.session.Attach(member)

		// The audit takes neither for deleted.
		rereads.Store(0)
		require.NoError(t, s.Audit(t.Context()))
		assert.Zero(t, rereads.Load())
		assert.Zero(t, member.restores)
	})
}
