// Package checkpointstore is a checkpoint store for the Processor of the Azure Event Hubs SDK (azeventhubs/v2). It
// keeps ownership and checkpoints in etcd:
//
//	checkpoints, err := checkpointstore.New(ctx, etcd, nil)
//	processor, err := azeventhubs.NewProcessor(consumerClient, checkpoints, nil)
//
// Each Processor needs a store of its own.
//
// # The states of a partition
//
//	             claim without etag                  claim with etag, each round
//	unowned ──────────────────────────▶ owned ◀──────────────────────────┐
//	 ▲  ▲                               │ │ │ └──────────────────────────┘
//	 │  │ lease expires or is revoked   │ │ │   or by another consumer
//	 │  │ the watchdog releases         │ │ │
//	 │  └───────────────────────────────┘ │ │
//	 │ lease expires                      │ │ claim with owner id ""
//	 └──── relinquished ◀─────────────────┘ │
//	           │  claim with etag           │
//	           └────────────────────────────┘
//
// An unowned partition has no record. A relinquished one has a record with an empty owner id. The etag is the record's
// ModRevision in decimal.
//
// # How the Processor uses the store
//
// In each round, the Processor lists the ownerships and then claims in one call the partitions that it owns or wants.
//
//   - If a claim succeeds, the Processor opens the partition at the checkpoint of a listing, unless it is open
//     already.
//   - If a claim fails, the Processor does nothing. It does not close the reader of a lost partition. The reader ends
//     when the new owner connects. The store rejects its late checkpoints.
//   - An error of ListOwnership or ClaimOwnership ends the Processor's Run. So the store retries transient failures
//     until the context ends, and corrupt records do not cause errors.
//   - An error of ListCheckpoints leaves a partition owned but never delivered. So the same applies.
//   - An error of SetCheckpoint is returned to the program. After [tenure.ErrOwnershipLost], close the partition's
//     client. [tenure.ErrCheckpointConflict] is returned once if another client, such as an operator's tool, has
//     written the checkpoint. The next write succeeds.
//
// # Guarantees
//
// The store writes a checkpoint if the partition's record is the one that it last obtained, or if there is none, and if
// the existing checkpoint is the one that the reader started from or the store last wrote. A store that never owned the
// partition writes only if it is unowned, for example to set start positions. In other stores, the old and the new
// owner overwrite each other's checkpoints. [Options.UnfencedCheckpoints] restores that behavior.
//
// After another owner's checkpoint, the store rejects lower sequence numbers. It rejects checkpoints with only an
// offset until the Processor has claimed the partition again and listed its checkpoint.
//
// The SDK has no way to stop the reader of a lost partition. So two readers may handle the same events until Event Hubs
// closes the older connection. docs/design.md in the repository has all guarantees.
//
// # Names
//
// The store folds namespace, event hub and consumer group to lower case, so that consumers that spell them
// differently share a group. It returns names as the caller has written them.
//
// # Differences from the SDK's BlobStore
//
//   - LastModifiedTime is the time of the listing and not of the last claim, because etcd deletes the records of dead
//     consumers. PartitionExpirationDuration has no effect. The lease's TTL replaces it.
//   - A claim also succeeds if the record of its etag was deleted with the owner's lease.
//   - Checkpoints are fenced.
//   - A checkpoint needs an offset or a sequence number, but not both. Nil and zero are different.
//   - Claiming a partition twice in one call, and empty names, are errors before any request is sent.
//
// # Failures
//
// Calls wait while etcd is unreachable. Corrupt records are logged as errors. A corrupt ownership is listed as
// relinquished, so that the next claim replaces it. A partition with a corrupt checkpoint cannot be claimed, because
// the Processor would start at the end of the stream and lose events.
//
// A process can keep renewing its lease although its consumer has stopped or hangs. If the consumer does not use the
// store for [Options.IdleLimit], or for three times its longest pause if that is longer, the store releases its
// partitions and logs an error. Until the second listing the limit is ten minutes.
package checkpointstore
