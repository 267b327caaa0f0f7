package lease_test

import (
	"context"
	"fmt"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// Callers get the lock one at a time, in the order of their arrival, and with increasing fencing tokens.
func TestLock_IsAcquiredInTurn(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	holder := startCaller(t.Context(), client, &lease.LockOptions{Holder: "first"})
	token := holder.awaitLock(t).FencingToken()
	requireHolder(t, client, "first")

	// Twenty processes join the queue. Their leases are long, so that few renewals add to their transactions.
	var transactions atomic.Int64
	waiters := make([]*caller, 20)
	for i := range waiters {
		options := &lease.LockOptions{Holder: fmt.Sprint("process ", i), LeaseTTL: time.Minute}
		waiters[i] = startCaller(t.Context(), cluster.Client(t, countTransactions(&transactions)), options)
		awaitQueueLength(t, client, i+2)
	}

	// Each release passes the lock to the next one.
	transactions.Store(0)
	for i, next := range waiters {
		require.Empty(t, next.acquired, "two processes hold the lock")
		holder.release(t)

		nextToken := next.awaitLock(t).FencingToken()
		require.Greater(t, nextToken, token)
		requireHolder(t, client, fmt.Sprint("process ", i))

		holder = next
		token = nextToken
	}

	// A release has woken only that process, not the whole queue.
	require.LessOrEqual(t, transactions.Load(), int64(2*len(waiters)))

	holder.release(t)
	requireHolder(t, client, "")
}

// However WithLock ends, it leaves no record behind. Otherwise the next caller would wait for a lease to expire.
//
//nolint:tparallel // The subtests use the same key.
func TestLock_IsReleasedOnEveryExit(t *testing.T) {
	t.Parallel()

	client := etcdtest.Start(t).Client(t)
	requireFree := func(t *testing.T) {
		t.Helper()
		require.NoError(t, tryLock(harness.Context(t), client, lockKey, ""))
	}

	t.Run("function fails", func(t *testing.T) {
		holder := startCaller(t.Context(), client, nil)
		holder.awaitLock(t)

		holder.fail(errOutOfPaper)
		require.Equal(t, errOutOfPaper, holder.awaitReturn(t))
		requireFree(t)
	})

	t.Run("function panics", func(t *testing.T) {
		jam := func(context.Context, *lease.Lock) error { panic("paper jam") }

		require.PanicsWithValue(t, "paper jam", func() { _ = lease.WithLock(t.Context(), client, lockKey, jam, nil) })
		requireFree(t)
	})

	t.Run("holder is canceled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		holder := startCaller(ctx, client, nil)
		holder.awaitLock(t)

		cancel()
		require.Equal(t, context.Canceled, holder.awaitReturn(t))
		requireFree(t)
	})

	t.Run("waiter is canceled", func(t *testing.T) {
		holder := startCaller(t.Context(), client, nil)
		holder.awaitLock(t)

		ctx, cancel := context.WithCancel(t.Context())
		waiter := startCaller(ctx, client, nil)
		awaitQueueLength(t, client, 2)

		cancel()
		require.ErrorIs(t, waiter.awaitReturn(t), context.Canceled)

		holder.release(t)
		requireFree(t)
	})

	t.Run("lease is revoked", func(t *testing.T) {
		holder := startCaller(t.Context(), client, &lease.LockOptions{LeaseTTL: 10 * time.Second})
		holder.awaitLock(t)

		_, err := client.Revoke(harness.Context(t), clientv3.LeaseID(holderRecord(t, client).Lease))
		require.NoError(t, err)
		require.ErrorIs(t, holder.awaitReturn(t), lease.ErrLockLost)
		requireFree(t)
	})

	t.Run("record is deleted", func(t *testing.T) {
		holder := startCaller(t.Context(), client, &lease.LockOptions{LeaseTTL: 10 * time.Second})
		holder.awaitLock(t)

		deleteRecords(t, client)
		require.ErrorIs(t, holder.awaitReturn(t), lease.ErrLockLost)
		requireFree(t)
	})
}

// A holder and a waiter delete their records even though their context has expired. Processes on other machines cannot
// see that they have returned.
func TestLock_IsReleasedAtDeadline(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		holder := startCaller(ctx, client, nil)
		holder.awaitLock(t)
		waiter := startCaller(ctx, client, nil)
		awaitQueueLength(t, client, 2)

		require.ErrorIs(t, holder.awaitReturn(t), context.DeadlineExceeded)
		require.ErrorIs(t, waiter.awaitReturn(t), context.DeadlineExceeded)
		requireHolder(t, client, "")
	})
}

// If callers that do not wait race for a lock that is not held, they must not all give up because of each other.
func TestLock_OneNonWaitingCallerWins(t *testing.T) {
	t.Parallel()

	const callers = 10

	client := etcdtest.Start(t).Client(t)
	ctx := harness.Context(t)

	// The winner holds the lock until the test releases it.
	var calls atomic.Int64
	release := make(chan struct{})
	hold := func(context.Context, *lease.Lock) error {
		calls.Add(1)
		<-release
		return errOutOfPaper
	}

	results := make(chan error, callers)
	for range callers {
		go func() { results <- lease.WithLock(ctx, client, lockKey, hold, &lease.LockOptions{MaxWait: -1}) }()
	}

	// All others return meanwhile.
	for range callers - 1 {
		err := await(t, results)
		require.ErrorIs(t, err, lease.ErrLocked)
		require.NotErrorIs(t, err, errOutOfPaper)
	}

	// Only the winner has called the function, and returns its result.
	close(release)
	err := await(t, results)
	require.ErrorIs(t, err, errOutOfPaper)
	require.NotErrorIs(t, err, lease.ErrLocked)
	require.EqualValues(t, 1, calls.Load())
}

// MaxWait limits the wait for other holders. It limits neither the requests to etcd nor how long the lock is held.
func TestLock_MaxWaitLimitsOnlyWaiting(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		link.Delay(50 * time.Millisecond)

		// The first caller gets the lock, although each request takes longer than its MaxWait.
		holder := startCaller(t.Context(), client, &lease.LockOptions{Holder: "first", MaxWait: time.Millisecond})
		holder.awaitLock(t)

		// Others give up on time, name the holder, and leave the queue.
		for _, maxWait := range []time.Duration{-1, time.Second, time.Minute} {
			began := time.Now()
			err := lease.WithLock(t.Context(), client, lockKey, doNothing, lease.OnGoClock(&lease.LockOptions{MaxWait: maxWait}))

			require.ErrorIs(t, err, lease.ErrLocked)
			require.EqualError(t, err, `lease: /labels/printer not acquired: lock is held by "first"`)
			require.WithinRange(t, time.Now(), began.Add(maxWait), began.Add(maxWait+time.Second))
			awaitQueueLength(t, client, 1)
		}

		holder.release(t)
	})
}

// An outage is no reason to believe that another process does the work. etcd gets at least 5 s to respond.
func TestLock_MaxWaitInOutageIsNotErrLocked(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		link.Refuse()

		for _, test := range []struct{ maxWait, returnsAfter time.Duration }{
			{maxWait: -1, returnsAfter: 5 * time.Second},
			{maxWait: time.Minute, returnsAfter: time.Minute},
		} {
			options := lease.OnGoClock(&lease.LockOptions{MaxWait: test.maxWait, Logger: zap.NewNop()})
			began := time.Now()
			err := lease.WithLock(t.Context(), client, lockKey, doNothing, options)

			require.ErrorIs(t, err, tenure.ErrUnreachable)
			require.NotErrorIs(t, err, lease.ErrLocked)
			require.Equal(t, test.returnsAfter, time.Since(began))
		}
	})
}

// Some versions of etcd lose watch events. A waiter still gets its turn, because its renewals read the record ahead.
func TestLock_DetectsReleaseWithoutWatchEvent(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		holder := startCaller(t.Context(), client, nil)
		holder.awaitLock(t)

		// The waiter has time to start watching the holder's record.
		waiterClient, waiterLink := etcd.Client()
		waiter := startCaller(t.Context(), waiterClient, nil)
		awaitQueueLength(t, client, 2)
		elapse(time.Second)

		// The event for the release is lost.
		waiterLink.SilenceWatches()
		holder.release(t)

		waiter.awaitLock(t)
		waiter.release(t)
	})
}

// etcd checks a watch stream's token whenever a watch starts. A waiter must see the release even if it starts watching
// long after the client has authenticated.
func TestLock_WaitOutlastsAuthToken(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.AuthTokenTTL = 1 })
	etcdtest.EnableAuth(t, cluster.Client(t), password)
	client := cluster.Client(t, asUser("root"), withDialOptions)

	holder := startCaller(t.Context(), client, nil)
	holder.awaitLock(t)

	for range 3 {
		// The next caller starts its own watch, and waits for longer than a token lasts.
		waiter := startCaller(t.Context(), client, nil)
		awaitQueueLength(t, client, 2)
		<-time.After(1500 * time.Millisecond)

		// It gets the lock long before the holder's lease would have expired.
		released := time.Now()
		holder.release(t)
		waiter.awaitLock(t)
		require.Less(t, time.Since(released), 5*time.Second)

		holder = waiter
	}

	holder.release(t)
}

// The records have the layout of etcd's concurrency package, so programs that use either one exclude each other.
func TestLock_InteroperatesWithConcurrencyPackage(t *testing.T) {
	t.Parallel()

	client := etcdtest.Start(t).Client(t)
	ctx := harness.Context(t)
	session, err := concurrency.NewSession(client)
	require.NoError(t, err)

	// WithLock waits for the winner of an election, and Holder reports its name.
	election := concurrency.NewElection(session, lockKey)
	require.NoError(t, election.Campaign(ctx, "another program"))
	requireHolder(t, client, "another program")

	ours := startCaller(t.Context(), client, nil)
	awaitQueueLength(t, client, 2)
	require.NoError(t, election.Resign(ctx))
	ours.awaitLock(t)

	// A mutex cannot be locked until WithLock has returned.
	mutex := concurrency.NewMutex(session, lockKey)
	require.ErrorIs(t, mutex.TryLock(ctx), concurrency.ErrLocked)
	ours.release(t)
	require.NoError(t, mutex.TryLock(ctx))

	// It then excludes WithLock. It has no name, so Holder reports its lease.
	requireHolder(t, client, fmt.Sprintf("lease %x", int64(session.Lease())))
	require.ErrorIs(t, tryLock(ctx, client, lockKey, ""), lease.ErrLocked)

	require.NoError(t, session.Close())
}

// A key under the lock's prefix is a record only if it is named after its own lease. Others neither hold the lock nor
// are changed.
func TestLock_IgnoresForeignKeys(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		ctx := t.Context()
		client, _ := etcd.Client()
		granted, err := client.Grant(ctx, 3600)
		require.NoError(t, err)

		// Other programs have keys that resemble records, with the value of one.
		id := fmt.Sprintf("%x", int64(granted.ID))
		for name, leaseID := range map[string]clientv3.LeaseID{
			"":                  clientv3.NoLease,
			"0":                 clientv3.NoLease,
			"database-url":      clientv3.NoLease,
			"flags/new-page":    clientv3.NoLease,
			"694d81417acd4700":  clientv3.NoLease, // a record that "etcdctl make-mirror" has copied
			"694d81417acd4701":  granted.ID,
			"address":           granted.ID,
			"0" + id:            granted.ID,
			"black/" + id:       granted.ID, // the holder of another lock
			id + "/annotations": granted.ID,
		} {
			_, err := client.Put(ctx, lockKey+"/"+name, `{"holder":"elsewhere"}`, clientv3.WithLease(leaseID))
			require.NoError(t, err)
		}

		before, err := client.Get(ctx, lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)

		// None of them holds the lock.
		requireHolder(t, client, "")
		require.NoError(t, tryLock(ctx, client, lockKey, "elsewhere"))

		// A real record among them holds this lock, but not the one whose prefix contains it.
		err = lease.Lead(harness.Context(t), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
			requireHolder(t, client, "here")
			require.ErrorIs(t, tryLock(ctx, client, lockKey, ""), lease.ErrLocked)
			return tryLock(ctx, client, path.Dir(lockKey), "")
		}, lease.OnGoClock(&lease.LockOptions{Holder: "here"}))
		require.NoError(t, err)

		// The foreign keys are unchanged.
		after, err := client.Get(ctx, lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(before.Kvs), fmt.Sprint(after.Kvs))
	})
}

// A missing permission is a configuration error. It is not retried, and the error says what to grant.
func TestLock_ReportsMissingPermission(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), password,
		etcdtest.Grant{User: "writer", Prefix: "/labels/", Permission: readWrite},
		etcdtest.Grant{User: "reader", Prefix: "/labels/", Permission: readOnly},
		etcdtest.Grant{User: "stranger"})

	for _, user := range []string{"reader", "stranger"} {
		client := cluster.Client(t, asUser(user))

		err := lease.WithLock(harness.Context(t), client, lockKey, doNothing, nil)
		require.ErrorIs(t, err, tenure.ErrPermissionDenied, user)
		require.ErrorContains(t, err, `"readwrite"`, user)
		require.ErrorContains(t, err, lockKey+"/", user)

		err = lease.Lead(harness.Context(t), client, lockKey, doNothing, nil)
		require.ErrorIs(t, err, tenure.ErrPermissionDenied, user)
	}

	// That permission is enough.
	require.NoError(t, lease.WithLock(harness.Context(t), cluster.Client(t, asUser("writer")), lockKey, doNothing, nil))
}

// countTransactions counts all transactions of a client, including those that only read.
func countTransactions(count *atomic.Int64) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			if method == pb.KV_Txn_FullMethodName {
				count.Add(1)
			}

			return invoke(ctx, method, request, response, conn, options...)
		}))
	}
}
