// Package sdkstore declares what the Blob gateway needs from a checkpoint store beyond its public API. Package
// etcdstore implements it, and Store.ForGateway returns it.
package sdkstore

import (
	"context"
	"time"

	"github.com/tenure-go/tenure"
)

// ExpiredAge is the age with which an ownership is listed if a Processor should treat it as expired. It exceeds any
// SDK's expiration interval.
const ExpiredAge = 24 * time.Hour

// Options adapts a store to a Processor in another process.
type Options struct {
	// Generation is as in etcdstore.CheckpointStoreOptions.
	Generation func(context.Context, tenure.Group) string

	// NeedsOffset must be set for Processors that start at a checkpoint's offset and ignore its sequence number. They
	// cannot claim a partition whose checkpoint has no offset, because they would start at the wrong position. Defaults
	// to false.
	NeedsOffset bool

	// UnknownReaders is for a process that may have readers from before this store. The first checkpoint that the store
	// finds in a partition is then a floor, as if the process had been an earlier owner. If another writer has left that
	// checkpoint, it must be listed before it is replaced, or the first write gets a conflict. Defaults to false.
	UnknownReaders bool

	// ExpireSkipped lists an ownership to its own process with [ExpiredAge] once the owner has renewed others for two
	// rounds without it. JavaScript renews only what it reads, and reopens a partition only when it has expired. Defaults
	// to false, which Java needs: it does not renew a partition while it opens it, and would open it twice.
	ExpireSkipped bool

	// LetsExpire is for Processors that stop renewing a partition after its handler has failed, and reopen it when it has
	// expired. The store counts such claims for its warning about a partition without progress. Defaults to false: a late
	// renewal means nothing, as in .NET, which often skips a round.
	LetsExpire bool

	// FirstCheckpoint is called when a claim wins a partition that has no checkpoint. Unless it returns zero, the store
	// writes that position before it grants the partition, so that all later owners start there. Defaults to none.
	FirstCheckpoint func(ctx context.Context, group tenure.Group, partitionID string) (tenure.Position, error)

	// Reason is stored in each ownership, and is informational. Defaults to what the store can infer.
	Reason string
}

// Store is an etcdstore.CheckpointStore behind the gateway. It differs from a Go program's in three ways:
//
//   - A renewal that is not overdue is a linearizable read, so the ownership keeps its ETag. The SDKs send one request
//     per partition, and a write for each would keep etcd busy.
//   - A listing does not hide a reset from an open reader that has no claim.
//   - It does not report a second owner ID. The gateway does, because it can tell one from a restarted program.
//
// A renewal is never confirmed from memory, or it and another process's claim with the same ETag could both win.
//
// The methods that are not public require groups whose names are folded already.
type Store interface { //nolint:interfacebloat // It has one implementation, and only hides methods from the API.
	ClaimOwnership(ctx context.Context, ownerships []tenure.Ownership) ([]tenure.Ownership, error)
	ListCheckpoints(ctx context.Context, group tenure.Group) ([]tenure.Checkpoint, error)
	UpdateCheckpoint(ctx context.Context, at tenure.Checkpoint) error

	// ListOwnershipAt is ListOwnership, and also returns the time of the listing. An ownership's age is the time from its
	// LastModifiedTime until then.
	ListOwnershipAt(ctx context.Context, group tenure.Group) (listed []tenure.Ownership, at time.Time, err error)

	// ReadCheckpoint is ListCheckpoints for one partition. If its checkpoint is corrupt, the error is
	// [tenure.ErrCorruptRecord].
	ReadCheckpoint(ctx context.Context, group tenure.Group, id string) (c tenure.Checkpoint, found bool, err error)

	// PeekCheckpoint returns a partition's checkpoint as it is stored. Unlike ReadCheckpoint, it does not assume that a
	// reader starts there.
	PeekCheckpoint(ctx context.Context, group tenure.Group, id string) (c tenure.Checkpoint, found bool, err error)

	// IsUnclaimable reports whether ClaimOwnership rejects a partition because its checkpoint is unusable or lost. It
	// reports false if it cannot read the checkpoint.
	IsUnclaimable(ctx context.Context, group tenure.Group, id string) bool

	// Owned returns the ownerships that the process has in all groups, as far as it knows. It sends no request.
	Owned() []tenure.Ownership

	// InDeletedHubs returns the groups in which the process owns a partition, as far as it knows, whose checkpoint it has
	// not listed since the event hub was found to be recreated. It sends no request.
	InDeletedHubs() []tenure.Group

	// Release deletes the process's ownerships of partitions, and returns how many. It ignores those that were lost, and
	// those whose ETag predates a later claim. It keeps trying for up to 2 s after ctx is canceled.
	Release(ctx context.Context, ownerships ...tenure.Ownership) (int, error)

	// Close closes the store and its keeper. If etcd does not respond, it logs the positions.
	Close(ctx context.Context) error
}
