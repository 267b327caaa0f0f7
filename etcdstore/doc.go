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
// ends. Its documentation shows how to write a balancer with it, and what to do after each failure.
//
// With both, your program decides which process owns which partition. Package balancer does that for you, and runs a
// handler for each. To share a list of work that ends, use package consumer/job.
//
// If etcd is restored from a snapshot, follow docs/runbooks/etcd-restore.md, which keeps etcd down for a TTL and raises
// its revision. Otherwise a partition can have two owners, and old fences can become valid again.
//
// If etcd comes back empty, a store puts back the checkpoints of its own partitions. A [CheckpointStore] first pauses
// all others until their owners have done the same. A [Store] does not know those, so the process that returns first
// can start them over.
//
// In the repository, docs/design.md states the guarantees and docs/wire-format.md specifies the records. To read the
// implementation, start with claim.go, checkpoint.go and release.go.
package etcdstore
