/*
Package lease keeps etcd leases alive, detects their loss before they expire, and builds locks and leader election on
them.

# Locks

[WithLock] waits for a lock, calls a function, and releases the lock. The function's context is canceled before the
lock's lease can expire:

	err := lease.WithLock(ctx, client, "/labels/printer", func(ctx context.Context, _ *lease.Lock) error {
		return printLabels(ctx) // one process at a time
	}, &lease.LockOptions{MaxWait: 5 * time.Second})
	if errors.Is(err, lease.ErrLocked) {
		// The printer was busy for 5 s.
	}

The key is used as it is, so that etcd's concurrency.Mutex can share the lock. TENURE_PREFIX does not apply to it:
environments that share an etcd need different keys.

Every caller runs the function, one after another. A lock provides mutual exclusion, not deduplication: if several
processes send the same daily report, the function must check a marker key, and write that key with [Lock.Fence].

# Leaders

[Lead] elects one leader among many processes. It calls a function each time the process becomes the leader, and
campaigns again after an outage or a lost lock:

	err := lease.Lead(ctx, client, "/reports/leader", func(ctx context.Context, _ *lease.Lock) error {
		return writeReports(ctx) // loops until ctx is canceled
	}, nil)
	if err != nil {
		// writeReports has failed, or the configuration is wrong. A shutdown is not an error.
	}

[Holder] returns the name of the current holder or leader.

# The client

[github.com/tenure-go/tenure/etcdstore/etcdenv] creates the recommended client from environment variables, in one
call. To create your own, start with the configuration at [DialOptions].

# Guarantees

A lease is trusted for as long as this process knows that it is valid. Trust expires before the lease's TTL can run out,
if clocks run at about the same rate. Each lock's lease has a [Keeper], which states the exact guarantees. Use a keeper
directly to put your own keys on a lease.

If etcd's leader freezes and later resumes, it can revoke leases that are in use. The next holder of a lock then still
waits until the function has returned, or its lease could have expired. That fails while etcd is out of space, and if
the next holder is not Tenure's. In the repository, docs/design.md lists the conditions under G2.

A process can be paused at any point of its function, and continue after another one has acquired the lock. If that
could do harm, protect each write with [Lock.Fence] in etcd, or with [Lock.FencingToken] in another system.

In the repository, the comments in lease/renew.go explain how a renewal is confirmed.
*/
package lease
