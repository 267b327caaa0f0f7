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

[Holder] returns the name of the current holder or leader. Lead can share its key with etcd's concurrency.Election,
whose Leader method then returns Tenure's record as JSON. So move the followers to Holder first.

A process can be paused at any point of the function, and continue after another one has acquired the lock. If that
could do harm, protect each write with [Lock.Fence] in etcd, or with [Lock.FencingToken] in another system.

# The client

[github.com/tenure-go/tenure/etcdstore/etcdenv] creates the recommended client from environment variables, in one
call. To create your own, start with this configuration:

	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"https://etcd-0:2379", "https://etcd-1:2379", "https://etcd-2:2379"},

		// Prefer certificates. With a password, every process must authenticate again whenever etcd restarts.
		TLS: tlsConfig,

		// Without pings, a client keeps using a dead connection for many minutes. With a password, use a timeout of 40 s:
		// etcd responds slowly while it verifies passwords, and a client that reconnects must authenticate again.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,

		// With a password, New may have to wait while etcd authenticates all processes that started together.
		DialTimeout: 2 * time.Minute,

		// Share one authentication among concurrent requests, close gRPC streams that would delay a restart of etcd, and
		// reconnect within a second.
		DialOptions: lease.DialOptions(),

		// By default, the client logs every retry.
		Logger: zap.NewNop(),
	})

Other clients work, too. Without [DialOptions], a client with a password authenticates two or three times instead of
once, and a restart of a single-node etcd can take longer than a lease is trusted.

# Keepers

etcd deletes the keys on a lease when the lease expires. If a process crashes, this releases everything that it owned. A
process that is only cut off from etcd loses its keys while it is still running, and has to notice that before it
happens. A [Keeper] grants a lease and renews it. A [Term] is the lifetime of one lease. It ends, by this process's
clock, before etcd can delete the lease's keys, and the keeper then grants a new lease. A term that has ended never
becomes valid again. Anything derived from it, such as a fence, must be checked again under the next term.

	keeper, err := lease.NewKeeper(ctx, client, &lease.Options{ReadKey: "/rates/"})
	...
	defer keeper.Close(ctx) // deletes the keys, even if a signal has canceled ctx
	term, err := keeper.Term(ctx) // waits for a trusted term
	...
	_, err = client.Put(ctx, "/rates/writer", name, clientv3.WithLease(term.ID()))
	...
	if err := term.Err(); err != nil { // reads the clock: check before each use
		return err
	}

Each renewal reads [Options].ReadKey, so the client's user must be allowed to read it. It must also be allowed to write
all keys on the lease.

The keepers and locks of one client share its gRPC streams: at most four stay open for renewals, regardless of the
number of leases. Watches share one more, or a few if the client has a password.

A store that puts its keys on the keeper's lease attaches itself as the keeper's [Dependent]. A keeper has at most one
dependent, because the lease identifies the owner. The read that confirms each renewal also polls the dependent's keys,
so an idle process sends two requests to etcd every third of the TTL.

# States

	            lease granted                renewal confirmed, or enough
	                                         trust left from the grant
	granting ───────────────► granted ─────────────────────────► reclaiming
	 ▲  ▲  ▲                     │                                  │    │
	 │  │  └─────────────────────┘                       dependent  │    │
	 │  │   lease gone; no renewal confirmed             reclaimed  │    │
	 │  │   for two TTLs                                 its keys   │    │
	 │  │                                                           │    │
	 │  └───────────────────────────────────────────────────────────┼────┘
	 │      trust expired; lease gone; cluster changed              │
	 │                                                              ▼
	 └───────────────────────────────────────────────────────── trusted
	        trust expired; lease gone; cluster changed         (Term returns it;
	                                                            earlier leases are
	any state ── Close ──► closed                               revoked)

The first term skips "reclaiming", and so does every term while no dependent is attached.

Failures in each state:

  - Process paused for a minute: a term that was reclaiming or trusted has ended by the time the process resumes. The
    next call of [Term.Err] returns the reason even if no timer has fired yet.
  - Response lost: a lost grant leaves behind a lease without keys, which expires. A lost renewal or read does not
    extend trust, even if etcd renewed the lease. A revocation is retried, and succeeds if the lease is already gone.
  - Lease expired or revoked by another client: the response to the next renewal, or to a request of the dependent,
    reports it, and the term ends immediately with [tenure.ErrLeaseGone]. Until then the term is still trusted. Only
    fences protect against that.
  - Leader change: etcd extends every lease to its full TTL. The keeper discards the first renewal afterwards, since the
    old leader may have sent the response, and renews again immediately. The default TTL outlasts an election without a
    split vote. If trust expires first, the keys may still exist on the old lease when the next term begins. The
    dependent reclaims them before that lease is revoked.

# The trust window

	trusted until = time the renewal was sent + granted TTL - margin        margin: TTL/10, at least 200 ms

etcd cannot have renewed the lease before the renewal was sent, so the lease lives at least that long, give or take
clock drift, which the margin covers. (The etcd client library counts from the arrival of the response. If the network
drops packets silently, its concurrency.Session ends only after the key is gone.)

Renewals are sent every third of the TTL, with a jitter of 10 %. They are aligned across processes, which halves etcd's
load. If one of a renewal's requests takes eight times as long as etcd's recent reads, and at least 250 ms, the keeper
sends three copies together. The client uses its endpoints in turn, so one of them avoids an etcd node that hangs. If
the renewal is not confirmed within a twelfth of the TTL, or within twice the duration of the last confirmed one if that
is longer, the keeper starts another one concurrently.

If the client's token is no longer valid, one renewal authenticates and the others wait. Failed renewals are retried
with a jittered backoff. Their errors do not end the term early. If trust expires, the term reports the last error as
the reason.

The response to a renewal does not extend trust on its own. A leader that was paused and resumed keeps responding to
renewals until it learns of its successor, which may already have expired those leases. Each renewal is therefore
confirmed by a linearizable read that is sent after the renewal's response. Three Raft terms must be equal,
because a follower that forwards the renewal can put the new leader's Raft term on the old leader's response:

	the Raft term of the latest linearizable response received before the renewal was sent
	the Raft term in the renewal's response
	the Raft term in the read's response

# Behind etcd's gRPC proxy

The proxy may respond to a renewal with etcd's response to an earlier one, so the time at which the renewal was sent
proves nothing. Instead, the keeper queries the remaining TTL after each renewal, and trusts the lease for that long,
less the margin, from the time it sent the query. [NewKeeper] returns [tenure.ErrUnsupported] for a proxy through which
leases cannot be kept alive.

# Clocks

Each use of a term checks trust against the clock. On Linux this is CLOCK_BOOTTIME, which advances while the machine is
suspended; Go's monotonic clock and timers do not. On other systems, forward jumps of the wall clock count as elapsed
time. Timers only wake the keeper up: the clock alone decides whether trust has expired. Clocks of different machines
are never compared.

# Reclaiming

After a term is lost, its keys may still exist, because etcd extends leases after an outage. The keeper first grants a
new lease and calls the dependent to reclaim its keys. It then publishes the new term, and finally revokes the old
lease. When [Keeper.Term] returns a term, reclaiming is complete.

# Why a term ends

  - [tenure.ErrUnreachable], [tenure.ErrNoLeader], [tenure.ErrNoSpace], [tenure.ErrPermissionDenied]:
    trust expired, and the last renewal failed with this error. etcd continues to renew leases while its NOSPACE alarm
    is raised, so the alarm alone does not end a term. It does not grant leases, though: a term lost for another reason
    is not replaced until there is space.
  - [tenure.ErrUnreachable], with the text of [Keeper.Starvation]: trust expired without a response while this process
    was starved of CPU or paused.
  - [tenure.ErrLeaseGone]: etcd reported that the lease does not exist.
  - [ErrClusterChanged]: a response had a different cluster ID, or a linearizable response had a lower revision than
    one received before its request was sent, or the revision has jumped by more than 500 million, as with
    --bump-revision. The endpoints lead to another cluster, or this one was restored from a backup.
  - [ErrKeeperClosed]: [Keeper.Close] was called.

# Guarantees

  - Trust expires before the lease's TTL can run out, despite dropped packets, delays, late responses, leader changes
    and paused leaders that still respond. This requires that the clocks of this machine and of etcd's leader run at
    the same rate, within the margin. etcd can still revoke a lease early; see below.
  - After Close returns nil, the keys are gone. After it returns an error, they are deleted when the lease expires.

Not guaranteed:

  - That etcd keeps a lease it has renewed. A leader that was paused for longer than the TTL may revoke such a lease
    when it resumes (docs/testing.md in the repository). The next renewal ends the term. Watch the keys that matter.
  - That your code stops before the lease expires. A process can be paused for any duration between checking Err and
    acting on it. Protect writes that must not happen after ownership is lost with a fence: a comparison in the same
    etcd transaction.
  - Timely detection if another client revokes the lease, or if a virtual machine is paused without its clocks
    advancing. Fences hold in both cases.
*/
package lease
