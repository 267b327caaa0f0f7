package lease_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/holdovertest"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/lease"
)

func TestHoldover_KeepsLeadersApart(t *testing.T) { holdovertest.RunFaults(t, lead) }

func TestHoldover_CostsLeadersLittle(t *testing.T) { holdovertest.RunCosts(t, lead) }

// lead is a [holdovertest.Program].
func lead(ctx context.Context, client *clientv3.Client, _ string, work holdovertest.Work) {
	options := quietOptions()
	options.LeaseTTL = holdovertest.TTL

	_ = lease.Lead(ctx, client, lockKey, func(ctx context.Context, lock *lease.Lock) error {
		work(ctx, lock.Owned(), lockKey)
		return nil
	}, options)
}

// A waiter's holdover has the waiter's place. It neither counts as the holder, nor delays the callers ahead of it.
func TestHoldover_KeepsPlaceInQueue(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		operator := etcd.Observer()
		start := func(name string) (*caller, *etcdsim.Link) {
			client, link := etcd.Client()
			c := startCaller(t.Context(), client, &lease.LockOptions{Holder: name, Logger: zap.NewNop()})
			elapse(time.Second)

			return c, link
		}

		ann, _ := start("ann")
		bob, _ := start("bob")
		cat, catsLink := start("cat")
		ann.awaitLock(t)

		last, err := operator.Get(t.Context(), lockKey+"/", clientv3.WithLastCreate()...)
		require.NoError(t, err)

		// The former leader revokes only the lease of the last waiter, which is cut off and does not notice.
		former := etcd.MoveLeader(0)
		elapse(12 * time.Second)
		catsLink.Cut(etcdsim.ToClient)
		require.Len(t, former.Resume(func(lease int64) bool { return lease == last.Kvs[0].Lease }), 1)
		requireHolder(t, operator, "ann")

		// The first waiter follows the holder immediately.
		released := time.Now()
		ann.release(t)
		bob.awaitLock(t)
		require.Less(t, time.Since(released), 100*time.Millisecond)

		// The last one queues again, behind its own holdover.
		catsLink.Heal()
		bob.release(t)
		cat.awaitLock(t)
		cat.release(t)
	})
}

// A restarted process revokes its dead predecessor's holdover too. Otherwise it would wait for that to expire.
func TestHoldover_OfDeadHolderIsRevoked(t *testing.T) {
	t.Parallel()
	skipUnlessLinux(t)

	client := etcdtest.Start(t).Client(t)
	ctx := harness.Context(t)

	// The kernel closes the lock file of a process that dies.
	process, err := identity.AcquireLock()
	require.NoError(t, err)
	defer process.Release()
	require.NoError(t, process.File().Close())

	// put puts one of the dead process's keys, whose name ends with its own lease.
	put := func(prefix string, holdsOver int64) (key string, revision int64) {
		granted, err := client.Grant(ctx, int64(holderTTL/time.Second))
		require.NoError(t, err)

		value, err := json.Marshal(map[string]any{"holder": holderName, "lock": process.Name(), "holds_over": holdsOver})
		require.NoError(t, err)

		key = fmt.Sprintf("%s%x", prefix, int64(granted.ID))
		response, err := client.Put(ctx, key, string(value), clientv3.WithLease(granted.ID))
		require.NoError(t, err)

		return key, response.Header.Revision
	}

	record, revision := put(lockKey+"/", 0)
	put(record+".", revision)

	require.NoError(t, tryLock(ctx, client, lockKey, holderName))
}

// etcd's own mutex takes a holdover for another waiter. That must not keep it from its turn.
func TestHoldover_DoesNotBlockEtcdMutex(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	holder := startCaller(t.Context(), client, &lease.LockOptions{Logger: zap.NewNop()})
	holder.awaitLock(t)

	// A restart begins a new Raft term.
	cluster.Node(0).Stop()
	cluster.Node(0).Restart()
	awaitQueueLength(t, client, 2)

	session, err := concurrency.NewSession(client)
	require.NoError(t, err)
	defer func() { require.NoError(t, session.Close()) }()

	locked := make(chan error, 1)
	go func() { locked <- concurrency.NewMutex(session, lockKey).Lock(harness.Context(t)) }()
	awaitQueueLength(t, client, 3)

	holder.release(t)
	require.NoError(t, await(t, locked))
}

// A function that ignores its context can overlap with the next holder's, and only the log can tell the operator.
func TestLock_LogsFunctionThatOutlastsLease(t *testing.T) {
	for name, test := range map[string]struct {
		stopsAfter time.Duration
		errors     int
	}{
		"within the stop timeout": {stopsAfter: 900 * time.Millisecond, errors: 0},
		"later":                   {stopsAfter: time.Minute, errors: 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
				client, link := etcd.Client()
				core, logs := observer.New(zap.ErrorLevel)

				err := lease.WithLock(t.Context(), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
					link.Refuse()
					defer link.Heal()

					<-ctx.Done()
					elapse(test.stopsAfter)

					return nil
				}, lease.OnGoClock(&lease.LockOptions{Logger: zap.New(core)}))

				require.ErrorIs(t, err, lease.ErrLockLost)
				require.Equal(t, test.errors, logs.FilterMessage("function still running after its lock was lost").Len())
			})
		})
	}
}
