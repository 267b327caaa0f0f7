// Package etcdstore claims the partitions of a consumer group in etcd, and stores their checkpoints. A partition has at
// most one owner, a dead owner loses its partitions, and etcd rejects the checkpoints of former owners.
//
// Package balancer decides which process gets which partitions, and runs handlers for them. Use package etcdstore if
// your program decides that itself. Package etcdstore/checkpointstore adapts it to the Processor of the Event Hubs SDK.
//
// # Usage
//
// Each process has one store. It claims partitions, whose names are any strings, and gets a [Claim] for each one
// that it wins:
//
//	store, err := etcdstore.New(ctx, client, nil)
//	group := tenure.NewGroup("cameras", "watched")
//	owned, err := store.Claim(ctx, group, "server-1", []string{"door", "yard"}, nil)
//	for _, o := range owned {
//		start, err := o.Start()                   // the last checkpoint, by whichever owner
//		err = o.Checkpoint(o.Context(), position) // rejected if the partition has another owner
//	}
//	err = store.Close(ctx) // releases everything
//
// # Share a list of work
//
// Each worker calls [Store.ClaimNext] in a loop, and [Claim.Finish] when its partition is done. The workers of a
// process share one store and one owner. The example of ClaimNext is a whole program.
//
// # Write a balancer
//
// Call [Store.Claim] with [ClaimOptions].Keep every second or so, with all partitions that the process should have. The
// list may be empty, and the process keeps partitions that are not in it until it releases them. With Keep, Claim also
// returns those that the process has already, as the same pointers, which costs one read for all. So start a handler
// for each pointer that you have not seen before.
//
//   - A handler works while its [Claim] lasts: its context is [Claim.Context]. [Claim.Err] is safer before
//     each step, because it checks the clock, and any error of it means stop. If the partition comes back, wait until
//     the handler before has returned.
//   - Do not stop a handler because a claim has failed. With an error, Claim leaves out partitions that etcd has not
//     confirmed, although their ownerships may last.
//   - To give a partition to others, first wait until its handler has returned, and then call [Claim.Release]. Pass
//     the last checkpoint, so that the next owner repeats nothing. Its context may be canceled. Do not take partitions
//     from processes that work ([ClaimOptions].Take): their handlers notice it later.
//   - Before a failed handler starts again, claim its partition alone, with [ClaimOptions].Restart. What the failed run
//     has left behind can then write nothing any more.
//   - [Store.ListOwnership] shows who has what. A partition that is not listed is unowned.
//   - To know which processes run, have each one own a partition with its own name, in another group. Each process
//     needs an owner name of its own.
//
// The example "Balancer", in example_balancer_test.go, is a whole one.
//
// # Failures
//
//   - The process dies: etcd deletes its ownerships when the lease expires, after [Options].LeaseTTL. Until then, other
//     processes cannot claim its partitions, even with the same owner name.
//   - The process cannot reach etcd: its ownerships end before others can have the partitions. When etcd can be reached
//     again, the store keeps the partitions that have no other owner, also if their records have expired. Claim them
//     again, which reads the checkpoint again, or release them. The store releases them after a minute.
//   - [tenure.ErrOwnershipLost]: the partition has another owner, was released, or was claimed again. Stop its handler.
//   - [tenure.ErrCheckpointConflict]: another client has written the checkpoint, such as an operator who wants events
//     to be repeated. The ownership has ended, but the store keeps the partition. Claim it again, which starts from the
//     new checkpoint, or release it.
//   - [tenure.ErrOutcomeUnknown]: the context ended before etcd responded. The checkpoint may have been written. If a
//     claim succeeds later, the store releases the partition.
//   - etcd does not respond, has no leader or is out of space: calls retry until their context ends, and log the
//     reason.
//   - [tenure.ErrCorruptRecord]: a record cannot be decoded. The error names it. Valid records are still returned.
//   - etcd is restored from a snapshot: use "etcdutl snapshot restore --bump-revision N --mark-compacted". Otherwise
//     old fences can become valid again.
//
// In the repository, docs/design.md has the guarantees, docs/wire-format.md specifies the records, and INTERNALS.md
// describes the implementation.
package etcdstore
