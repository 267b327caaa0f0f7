package lease_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// A holder that is cut off from etcd is told to stop before its lease expires and the next caller gets the lock.
func TestLock_CancelsHolderBeforeNextAcquires(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t, etcdtest.Defaults)
	client := cluster.Client(t)
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	proxied := etcdtest.NewClient(t, []string{proxy.Addr()})

	holder := startCaller(t.Context(), proxied, &lease.LockOptions{LeaseTTL: 3 * time.Second})
	lock := holder.awaitLock(t)
	waiter := startCaller(t.Context(), client, nil)
	awaitQueueLength(t, client, 2)
	require.True(t, fencedWriteSucceeds(t, client, lock))

	// The holder is cut off from etcd. It is canceled and fenced before the waiter acquires the lock.
	proxy.Silence()
	waiter.awaitLock(t)

	select {
	case <-holder.canceled:
	default:
		t.Fatal("two processes hold the lock")
	}

	require.False(t, fencedWriteSucceeds(t, client, lock))

	// The former holder reports the loss, and does not disturb the new one when it reconnects.
	proxy.Heal(faultproxy.DropHeld)
	require.ErrorIs(t, holder.awaitReturn(t), lease.ErrLockLost)
	waiter.release(t)
}

// If an operator takes the lock away, the holder stops within a second, whether it has just started or has run for an
// hour. Its lease has a minute, so its renewals would be much too late.
func TestLock_HolderStopsSoonAfterLosingRecord(t *testing.T) {
	for name, takeLock := range map[string]func(*lockOperator, *testing.T){
		"deleted":     (*lockOperator).deleteRecord,
		"overwritten": (*lockOperator).overwriteRecord,
		"revoked":     (*lockOperator).revokeLease,

		"deleted after a compaction and a reconnect": (*lockOperator).deleteRecordAfterBreakingWatch,
	} {
		for _, heldFor := range []time.Duration{0, time.Hour} {
			t.Run(fmt.Sprint(name, " after ", heldFor), func(t *testing.T) {
				simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
					client, link := etcd.Client()
					holder := startCaller(t.Context(), client, &lease.LockOptions{LeaseTTL: time.Minute, Logger: zap.NewNop()})
					lock := holder.awaitLock(t)
					elapse(heldFor)

					// Other writes leave history that a compaction can remove.
					operator := newLockOperator(t, etcd, link)
					operator.put(t, "other", "", clientv3.NoLease)
					operator.put(t, "other", "", clientv3.NoLease)

					began := time.Now()
					takeLock(operator, t)
					await(t, holder.canceled)
					require.Less(t, time.Since(began), time.Second)

					require.False(t, fencedWriteSucceeds(t, operator.client, lock))
					require.ErrorIs(t, holder.awaitReturn(t), lease.ErrLockLost)
				})
			})
		}
	}
}

// A record that is deleted and created again has a new revision, so the lock is lost. The holder detects that even
// without watch events, because its renewals read the record.
func TestLock_HolderDetectsRecreatedRecord(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		holder := startCaller(t.Context(), client, nil)
		holder.awaitLock(t)

		// The holder starts watching its record, but the watch stalls.
		elapse(time.Second)
		link.SilenceWatches()

		// The record is deleted, and put again as a late copy of the holder's request would.
		operator := newLockOperator(t, etcd, link)
		record := operator.record
		operator.deleteRecord(t)
		operator.put(t, string(record.Key), string(record.Value), clientv3.LeaseID(record.Lease))

		require.ErrorIs(t, holder.awaitReturn(t), lease.ErrLockLost)
	})
}

// Work that a shutdown must not interrupt uses Owned, which is canceled only with the lock.
func TestLock_IsWatchedUntilFunctionReturns(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()

		err := lease.WithLock(ctx, client, lockKey, func(ctx context.Context, lock *lease.Lock) error {
			// A signal cancels the function's context. The lock is still held a minute later.
			shutDown()
			require.ErrorIs(t, ctx.Err(), context.Canceled)
			elapse(time.Minute)
			require.NoError(t, lock.Owned().Err())

			// Its loss is still detected within a second.
			began := time.Now()
			deleteRecords(t, client)
			await(t, lock.Owned().Done())
			require.Less(t, time.Since(began), time.Second)
			require.ErrorIs(t, context.Cause(lock.Owned()), lease.ErrLockLost)

			return nil
		}, quietOptions())

		require.ErrorIs(t, err, lease.ErrLockLost)
	})
}

// WithLock reads the record after the function has returned, even during a shutdown. Otherwise it would depend on the
// timing of the watch whether a loss is reported.
func TestLock_ReportsLossJustBeforeFunctionReturns(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()

		err := lease.WithLock(ctx, client, lockKey, func(context.Context, *lease.Lock) error {
			// The function finishes its work after a signal.
			shutDown()
			elapse(time.Minute)

			// It loses the lock at the last moment, and does not notice.
			deleteRecords(t, client)
			return nil
		}, quietOptions())

		require.ErrorIs(t, err, lease.ErrLockLost)
	})
}

// Deleting all records takes the lock from its holder. A waiter has lost nothing but its place, and queues again.
func TestLock_WaiterRequeuesIfRecordIsDeleted(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		holder := startCaller(t.Context(), client, nil)
		token := holder.awaitLock(t).FencingToken()
		waiter := startCaller(t.Context(), client, nil)
		awaitQueueLength(t, client, 2)

		deleteRecords(t, client)
		require.ErrorIs(t, holder.awaitReturn(t), lease.ErrLockLost)

		// The waiter holds the lock with a new record, which is the only one.
		require.Greater(t, waiter.awaitLock(t).FencingToken(), token)
		awaitQueueLength(t, client, 1)
		waiter.release(t)
	})
}

// Even without a deadline, WithLock does not wait for the end of an outage to release the lock. The lease expires.
func TestLock_IsGivenUpWithinTTLDuringOutage(t *testing.T) {
	const ttl = 10 * time.Second

	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
				client, link := etcd.Client()
				options := lease.OnGoClock(&lease.LockOptions{LeaseTTL: ttl, Logger: zap.NewNop()})

				// The function returns because its write has timed out.
				var returned time.Time
				err := lease.WithLock(context.Background(), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
					disconnect(t, link)
					defer func() { returned = time.Now() }()
					return putWithin(ctx, client, time.Second)
				}, options)

				// Checking the record takes a second, and revoking the lease a TTL.
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.LessOrEqual(t, time.Since(returned), time.Second+ttl)
			})
		})
	}
}

// fencedWriteSucceeds reports whether etcd accepts a write with the lock's fence.
func fencedWriteSucceeds(t *testing.T, client *clientv3.Client, lock *lease.Lock) bool {
	t.Helper()

	response, err := client.Txn(harness.Context(t)).If(lock.Fence()).Then(clientv3.OpPut("label", "printed")).Commit()
	require.NoError(t, err)

	return response.Succeeded
}

// lockOperator has its own client, with which it interferes with the current holder of the lock.
type lockOperator struct {
	etcd       *etcdsim.Etcd
	client     *clientv3.Client
	holderLink *etcdsim.Link
	record     *mvccpb.KeyValue // the holder's
}

func newLockOperator(t *testing.T, etcd *etcdsim.Etcd, holderLink *etcdsim.Link) *lockOperator {
	t.Helper()

	client, _ := etcd.Client()
	return &lockOperator{etcd: etcd, client: client, holderLink: holderLink, record: holderRecord(t, client)}
}

func (o *lockOperator) put(t *testing.T, key, value string, id clientv3.LeaseID) {
	t.Helper()

	_, err := o.client.Put(t.Context(), key, value, clientv3.WithLease(id))
	require.NoError(t, err)
}

func (o *lockOperator) overwriteRecord(t *testing.T) {
	t.Helper()
	o.put(t, string(o.record.Key), "without its lease", clientv3.NoLease)
}

func (o *lockOperator) revokeLease(*testing.T) { o.etcd.Revoke(o.record.Lease) }

func (o *lockOperator) deleteRecord(t *testing.T) {
	t.Helper()

	_, err := o.client.Delete(t.Context(), string(o.record.Key))
	require.NoError(t, err)
}

// deleteRecordAfterBreakingWatch first makes the holder reconnect, and compacts the revision that its watch began at.
func (o *lockOperator) deleteRecordAfterBreakingWatch(t *testing.T) {
	t.Helper()

	o.etcd.Compact()
	o.holderLink.Reset()
	o.deleteRecord(t)
}
