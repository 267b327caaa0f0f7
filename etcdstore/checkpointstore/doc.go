// Package checkpointstore is a checkpoint store for the Processor of the Azure Event Hubs SDK (azeventhubs/v2). It
// keeps ownership and checkpoints in etcd:
//
//	checkpoints, err := checkpointstore.New(ctx, etcd, nil)
//	processor, err := azeventhubs.NewProcessor(consumerClient, checkpoints, nil)
//
// Each Processor needs its own store.
//
// # The states of a partition
//
//	             claim without etag                  claim with etag, each round
//	unowned ──────────────────────────▶ owned ◀──────────────────────────┐
//	 ▲  ▲                               │ │ │ └──────────────────────────┘
//	 │  │ lease expires or is revoked   │ │ │   or by another consumer
//	 │  └───────────────────────────────┘ │ │
//	 │ lease expires                      │ │ claim with owner id ""
//	 └──── relinquished ◀─────────────────┘ │
//	           │  claim with etag           │
//	           └────────────────────────────┘
//
// An unowned partition has no record. A relinquished one has a record with an empty owner ID. The ETag is the record's
// ModRevision in decimal.
//
// # How the Processor uses the store
//
// In each round of load balancing, the Processor lists the ownerships and then claims the partitions that it owns or
// wants, in one call.
//
//   - If a claim succeeds, the Processor lists the checkpoints and opens the partition at its checkpoint, unless it is
//     already open.
//   - If a claim fails, the Processor does nothing. It does not close the reader of a lost partition. Event Hubs
//     disconnects that reader when the new owner connects, and the store rejects its late checkpoints.
//   - An error from ListOwnership or ClaimOwnership stops the Processor's Run. The store therefore retries transient
//     failures until the context is canceled, and does not return errors for corrupt records.
//   - If ListCheckpoints fails, the Processor keeps the partition but never reads it, so the store handles that call
//     the same way.
//   - An error from SetCheckpoint is returned to the program. After [tenure.ErrOwnershipLost], close the partition's
//     client. [tenure.ErrCheckpointConflict] is returned once if another client, such as an operator's tool, wrote the
//     checkpoint, or if this one may come from a reader of a deleted event hub. Close the partition's client then too.
//
// # Guarantees
//
// The store writes a checkpoint only if two conditions hold: the partition's ownership record is the one that the store
// last obtained, or there is none; and the stored checkpoint is the one that the reader started from or that the store
// last wrote. A store that never owned the partition writes only while it is unowned, for example to set start
// positions, and gets one conflict if another client has written since it listed the checkpoints.
//
// With other stores, the old and the new owner overwrite each other's checkpoints.
// [Options.UnfencedCheckpoints] restores that behavior.
//
// After another owner has written a checkpoint, the store rejects lower sequence numbers. It also rejects checkpoints
// with only an offset until the Processor has claimed the partition again and listed its checkpoint.
//
// The SDK has no way to stop the reader of a lost partition, so two readers may handle the same events until Event Hubs
// closes the older connection. docs/design.md in the repository lists all guarantees.
//
// # Names
//
// The store folds the namespace, event hub and consumer group to lower case, so that consumers that capitalize them
// differently share a group. It returns names in the caller's spelling.
//
// # Differences from the SDK's BlobStore
//
//   - etcd deletes the ownerships of a dead process after the lease's TTL, whatever PartitionExpirationDuration is.
//   - LastModifiedTime does not depend on another machine's clock. Another consumer's ownership is listed as just
//     renewed until its renewal is overdue.
//   - A claim also succeeds if the record that its ETag refers to was deleted with the owner's lease.
//   - Checkpoints are fenced.
//   - A checkpoint needs an offset or a sequence number; either one is enough. Nil and zero are distinct.
//   - Empty names, and claiming a partition twice in one call, fail before any request is sent.
//
// # Failures
//
// Calls block while etcd is unreachable. Corrupt records are logged as errors. A corrupt ownership is listed as
// relinquished, so that the next claim replaces it. A partition with a corrupt checkpoint cannot be claimed, because
// the Processor would start at the end of the stream and lose events.
//
// A process can keep renewing its lease although its consumer has stopped or hangs. Its ownerships then age, and other
// Processors take them over after their PartitionExpirationDuration, as with Blob storage. Members of package balancer
// have no such setting, so in a group with members, the store releases ownerships that are two minutes old.
package checkpointstore
