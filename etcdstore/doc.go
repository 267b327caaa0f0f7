// Package etcdstore is a checkpoint store on etcd. [CheckpointStore] has the four calls of the Event Hubs SDKs' stores:
//
//   - [CheckpointStore.ListOwnership] returns the owners of a group's partitions.
//   - [CheckpointStore.ClaimOwnership] claims partitions or renews their claims, and returns those that it has won.
//   - [CheckpointStore.ListCheckpoints] returns the positions after which reading resumes.
//   - [CheckpointStore.UpdateCheckpoint] writes a partition's position.
//
// A partition has at most one owner, a dead owner loses its partitions, and etcd rejects the checkpoints of former
// owners. Create one store for each consumer with [NewCheckpointStore]. Package etcdstore/sdkadapter converts it to the
// Go SDK's types.
//
// [Store] is a second interface to the same records. It returns a [Claim] for each partition, which reports when it
// ends. The rest of this page describes it.
//
// With both, your program decides which process owns which partition. Package balancer does that for you, and runs a
// handler for each. To share a list of work that ends, use package consumer/job.
//
// # Using a Store
//
// Each process has one store. The store claims partitions, which are named by arbitrary strings, and returns a [Claim]
// for each one that it wins:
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
// # Writing a balancer
//
// Call [Store.Claim] with [ClaimOptions].Keep about once a second, and pass all partitions that the process should own.
// The list may be empty. The process keeps partitions that are not in the list until it releases them. With Keep, Claim
// also returns the claims that the process already holds, as the same pointers, at the cost of one read for all of
// them. Start a handler for each pointer that you have not seen before.
//
//   - Run each handler with [Claim.Context]. Checking [Claim.Err] before each step is safer, because it reads the
//     clock; stop on any error. If the process regains the partition, wait for the previous handler to return.
//   - Do not stop a handler because a call to Claim failed. On an error, Claim omits the partitions that etcd did not
//     confirm, although their claims may still be valid.
//   - To hand a partition over, wait for its handler to return and then call [Claim.Release]. Pass the last checkpoint,
//     so that the next owner repeats nothing. The context may already be canceled. Do not steal partitions from healthy
//     processes ([ClaimOptions].Steal): their handlers only notice after a delay.
//   - Before restarting a failed handler, claim just its partition with [ClaimOptions].Restart. This fences off
//     anything that the failed run left behind.
//   - [Store.ListOwnership] returns the current owners. A partition that is not listed is unowned.
//   - To track membership, have each process claim a partition named after itself in a separate group. Each process
//     needs a unique owner name.
//
// The example "Balancer", in example_balancer_test.go, is a complete implementation.
//
// # Failures
//
//   - The process dies: etcd deletes its ownership records when the lease expires, after [Options].LeaseTTL. Until
//     then, other processes cannot claim its partitions, even with the same owner name.
//   - The process cannot reach etcd: its claims end before other processes can acquire the partitions. When etcd is
//     reachable again, the store reserves the partitions that have no other owner, even if their records have expired.
//     Claim them again, which rereads the checkpoint, or release them. Otherwise the store releases them after a
//     minute.
//   - [tenure.ErrOwnershipLost]: the partition has another owner, was released, or was claimed again. Stop its handler.
//   - [tenure.ErrCheckpointConflict]: another client wrote the checkpoint, such as an operator who wants to replay
//     events. The claim has ended, but the store keeps the partition. Claim it again to resume from the new checkpoint,
//     or release it.
//   - [tenure.ErrOutcomeUnknown]: the context was canceled before etcd responded. The checkpoint may have been written.
//     If a claim succeeds later, the store releases the partition.
//   - etcd does not respond, has no leader or is out of space: calls log the reason and retry until their context is
//     canceled.
//   - [tenure.ErrCorruptRecord]: a record cannot be decoded. The error names it. Valid records are still returned.
//   - etcd is restored from a snapshot: follow docs/etcd.md, which keeps etcd down for a TTL and raises its revision.
//     Otherwise a partition can have two owners, and old fences can become valid again.
//
// In the repository, docs/design.md states the guarantees and docs/wire-format.md specifies the records. To read the
// implementation, start with claim.go, checkpoint.go and release.go.
package etcdstore
