// Package balancer distributes partitions fairly among the processes of a group, and runs a handler for each partition
// that the process owns.
//
//	member, err := balancer.New(etcd, tenure.NewGroup("cameras", "watchers"), balancer.Fixed("door", "yard"), watch, nil)
//	...
//	err = member.Run(ctx) // blocks until ctx is canceled
//
// To process events, use package consumer; for finite work, use package job. Both are built on this package. Package
// balancertest tests handlers without etcd. To send requests to the owner of a partition, use a [Directory].
//
// # Handlers
//
// There is one rule: a [Handler] runs until its context is canceled, which happens before another member can own the
// partition. A handler that tracks a position resumes after [Partition.Position], and records its progress with
// [Partition.Mark]:
//
//	func watch(ctx context.Context, p *balancer.Partition) error {
//		for ctx.Err() == nil {
//			next := p.Position().SequenceNumber() + 1
//			if err := analyze(p.Owned(), p.ID(), next); err != nil { // a rebalance waits for this step
//				return err // restarted after a delay
//			}
//			p.Mark(tenure.At(next))
//		}
//		return nil
//	}
//
// A rebalance or a shutdown then repeats no step, and a crash repeats the steps of the last
// [Options].CheckpointInterval.
//
// In the repository, docs/design.md states the guarantees and their conditions, and INTERNALS.md shows where to start
// reading the code.
//
// # Failures
//
//   - The process crashes or loses its network: other members claim its partitions when its lease expires
//     ([Options].LeaseTTL). No action is required. On Linux, a process that restarts on the same machine with the same
//     [Options].OwnerID does not wait for the lease to expire.
//   - etcd is unavailable: handlers run until the lease can no longer be trusted. Then their contexts are canceled with
//     [ErrTrustEnded]. They restart when etcd is available again. Create the client with
//     [github.com/tenure-go/tenure/lease.DialOptions], or it may wait up to two minutes between attempts to reconnect.
//   - A handler panics, or returns before its context is canceled: the member restarts it after 1 s, then 2 s, up to
//     1 min. The partition does not move. The error is logged and passed to [Options].OnEvent.
//   - The machine is broken, for example because it cannot reach the database: with [Options].Check, other members take
//     its partitions. Without one, it keeps them until an operator drains it.
//   - A handler does not drain in time ([Options].DrainTimeout), or makes no progress for too long
//     ([Options].StallLimit): [Partition.Owned] is canceled with [ErrDrainTimeout] or [ErrStalled]. Raise the limit, or
//     take smaller steps.
//   - A checkpoint returns [tenure.ErrOwnershipLost] or [tenure.ErrCheckpointConflict]: another owner or an operator
//     changed the record. Return from the handler.
//   - A checkpoint cannot be read: its partition is not handled. Repair or delete the record, see "tenure doctor".
//   - Run returns [ErrOwnerInUse]: another live process has the same [Options].OwnerID. Give each process a unique ID.
//   - Run returns [ErrWrongKind]: the group belongs to a job. Use another group, or delete this one.
//   - Run returns [ErrAlreadyMember]: the process runs two members in one group. Use a separate group for each handler.
//
// On Linux, a running member keeps a file /dev/shm/tenure-… locked, so that its successor can tell that it has died. If
// /dev/shm is missing or read-only, a restart after a crash waits for the lease, and nothing else changes.
package balancer
