// Package balancer implements consumer groups on etcd. A process joins a group that shares the partitions of a stream,
// claims its partitions and runs a handler for each. When members join or leave, the group rebalances.
//
// # Usage
//
//	group := tenure.NewGroup("orders", "billing") // the stream, and the name of the group
//	err := balancer.Run(ctx, etcd, group, partitions, handle, nil) // blocks until ctx is canceled
//
// [Run] is for streams, whose partitions never end. [RunJob] is for the parts of a job, and returns when all of them
// are done. Package balancertest tests handlers without etcd.
//
// A [Source] lists the partitions. A [Handler] handles one partition:
//
//   - It resumes after the event at [Partition.Start], and checks its context before each event. The context ends
//     before another member can own the partition.
//   - It calls [Partition.Checkpoint] to record its progress.
//   - When [Partition.Draining] is closed, it finishes the work in progress, calls [Partition.SetFinalPosition], and
//     returns nil. Then the next owner repeats no event.
//
// In the repository, docs/design.md has the guarantees with their conditions, and INTERNALS.md describes the
// implementation.
//
// # Failures
//
//   - The process crashes or loses its network: other members claim its partitions when its lease expires
//     ([Options].LeaseTTL). No action is required. A process that restarts on the same machine with the same
//     [Options].OwnerID does not wait for that (Linux).
//   - etcd is unavailable: handlers run until the lease can no longer be trusted. Then their contexts end with
//     [ErrTrustEnded]. They restart when etcd is available again. Configure the client with grpc.WithConnectParams and
//     a MaxDelay well below the lease TTL. Otherwise it may try to reconnect only every two minutes.
//   - A handler fails or panics, or a stream's handler returns nil without being asked to drain: the member restarts it
//     after 1 s, then 2 s, up to 1 min. After five consecutive failures the partition moves to another member, if there
//     is one whose handlers work. The error is logged and passed to [Hooks].Failed.
//   - A handler does not drain in time ([Options].DrainTimeout), or writes no checkpoint for too long
//     ([Options].StallLimit): its context ends with [ErrDrainTimeout] or [ErrStalled]. Raise the limit, or handle
//     events in smaller batches.
//   - A checkpoint returns [tenure.ErrOwnershipLost] or [tenure.ErrCheckpointConflict]: another owner or an operator
//     changed the record. Return from the handler.
//   - A checkpoint cannot be read: its partition is not handled. Repair or delete the record, see "tenure doctor".
//   - Run returns [ErrOwnerInUse]: another live process has the same [Options].OwnerID. Give each process its own.
package balancer
