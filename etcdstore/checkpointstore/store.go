package checkpointstore

import (
	"context"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
)

// Options configures [New]. With a client from [github.com/tenure-go/tenure/etcdstore/etcdenv], Prefix and
// LeaseTTL default to their TENURE_* environment variables, if those are set.
type Options struct {
	// UnfencedCheckpoints makes the last write win, regardless of the writer, as in other stores. Defaults to false: a
	// consumer that has lost a partition cannot write its checkpoint.
	UnfencedCheckpoints bool

	// Stream identifies the event hub, to distinguish it from a deleted one with the same name. Use the Stream method
	// of the client in [github.com/tenure-go/tenure/balancer/eventhubs], which returns the hub's creation time. The
	// store records the value in each checkpoint, and lists a checkpoint of an earlier hub as the position before the
	// first event. Defaults to nil, which attributes all checkpoints to the current hub.
	Stream func() string

	// Prefix is the prefix of all keys. Defaults to "/tenure/v1".
	Prefix string

	// LeaseTTL is how long partitions stay owned after the process dies. It must be a whole number of seconds. Defaults
	// to 10 s, or longer if etcd has a long election timeout; see [etcdstore.Options].LeaseTTL.
	LeaseTTL time.Duration

	// Logger logs corrupt records, lost leases and partitions, checkpoints of an earlier hub, and partitions that make no
	// progress. Defaults to warnings and errors on standard error; [zap.NewNop] turns them off.
	Logger *zap.Logger
}

// CheckpointStore is an [azeventhubs.CheckpointStore] backed by etcd. It is safe for concurrent use.
type CheckpointStore struct {
	store     *etcdstore.Store
	processor *etcdstore.ProcessorStore
}

var _ azeventhubs.CheckpointStore = (*CheckpointStore)(nil)

// New returns a checkpoint store for one Processor. The store has its own lease, and New waits until etcd grants it or
// ctx is canceled. Close the store when the Processor has stopped. That does not close the client.
//
// Errors are as for [etcdstore.New].
func New(ctx context.Context, client *clientv3.Client, options *Options) (*CheckpointStore, error) {
	if options == nil {
		options = &Options{}
	}

	store, err := etcdstore.New(ctx, client,
		&etcdstore.Options{Prefix: options.Prefix, LeaseTTL: options.LeaseTTL, Logger: options.Logger})
	if err != nil {
		return nil, err
	}

	return newStore(store, options), nil
}

// Close waits for checkpoints in flight, and revokes the lease, which releases all partitions. If it returns an error,
// they are released when the lease expires. If ctx is canceled or has expired, Close still tries for up to 2 s.
func (c *CheckpointStore) Close(ctx context.Context) error {
	return c.store.Close(ctx)
}

func newStore(store *etcdstore.Store, options *Options) *CheckpointStore {
	processorOptions := &etcdstore.ProcessorOptions{
		UnfencedCheckpoints: options.UnfencedCheckpoints,
		Host:                identity.Host(),
	}

	if options.Stream != nil {
		processorOptions.Stream = func(context.Context, tenure.Group) string { return options.Stream() }
	}

	return &CheckpointStore{store: store, processor: etcdstore.NewProcessorStore(store, processorOptions)}
}

// ClaimOwnership claims each partition for its OwnerID, or renews the claim. It returns the successful claims in input
// order, with their new ETags and times, and omits the others. A claim succeeds if its ETag matches the record, or if
// there is no record. An empty owner ID relinquishes the partition.
//
// It retries transient failures until ctx is canceled. Errors: [tenure.ErrInvalidArgument], before any request is sent,
// if a name is empty or a partition is claimed twice; ctx's error, with [tenure.ErrOutcomeUnknown] if a claim may have
// succeeded; the permanent errors of [etcdstore.Store.Claim]. Successful claims are returned even if there is an error.
func (c *CheckpointStore) ClaimOwnership(
	ctx context.Context, partitionOwnership []azeventhubs.Ownership, _ *azeventhubs.ClaimOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	claims := make([]tenure.Ownership, len(partitionOwnership))
	asked := make(map[partition]azeventhubs.Ownership, len(partitionOwnership))
	for i, o := range partitionOwnership {
		group := groupOf(o.FullyQualifiedNamespace, o.EventHubName, o.ConsumerGroup)
		claims[i] = tenure.Ownership{Group: group, PartitionID: o.PartitionID, OwnerID: o.OwnerID}
		if o.ETag != nil {
			claims[i].ETag = string(*o.ETag)
		}

		asked[partition{group: group, id: o.PartitionID}] = o
	}

	won, err := c.processor.ClaimOwnership(ctx, claims)

	// The store folds the names, but the Processor expects its own spelling back.
	claimed := make([]azeventhubs.Ownership, len(won))
	for i, o := range won {
		claimed[i] = asked[partition{group: o.Group, id: o.PartitionID}]
		claimed[i].ETag = new(azcore.ETag(o.ETag))
		claimed[i].LastModifiedTime = o.LastModifiedTime
	}

	return claimed, err
}

// ListOwnership returns the group's ownerships, and has no side effects. LastModifiedTime is on this machine's clock:
// the time of the latest renewal for this store's ownerships and for overdue ones, and the time of the listing for all
// others. Records that are corrupt or have no lease are listed as relinquished.
//
// It retries transient failures until ctx is canceled. Errors: [tenure.ErrInvalidArgument] if a name is empty; ctx's
// error; the permanent errors of [etcdstore.Store.ListOwnership].
func (c *CheckpointStore) ListOwnership(
	ctx context.Context, fullyQualifiedNamespace, eventHubName, consumerGroup string,
	_ *azeventhubs.ListOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	listed, err := c.processor.ListOwnership(ctx, groupOf(fullyQualifiedNamespace, eventHubName, consumerGroup))
	if err != nil {
		return nil, err
	}

	ownerships := make([]azeventhubs.Ownership, len(listed))
	for i, o := range listed {
		ownerships[i] = azeventhubs.Ownership{
			FullyQualifiedNamespace: fullyQualifiedNamespace,
			EventHubName:            eventHubName,
			ConsumerGroup:           consumerGroup,
			PartitionID:             o.PartitionID,
			OwnerID:                 o.OwnerID,
			LastModifiedTime:        o.LastModifiedTime,
			ETag:                    new(azcore.ETag(o.ETag)),
		}
	}

	return ownerships, nil
}

// ListCheckpoints returns the group's checkpoints. It omits and logs corrupt ones, whose partitions cannot be claimed.
//
// It retries transient failures until ctx is canceled. Errors: [tenure.ErrInvalidArgument] if a name is empty; ctx's
// error; the permanent errors of [etcdstore.Store.ListCheckpoints].
func (c *CheckpointStore) ListCheckpoints(
	ctx context.Context, fullyQualifiedNamespace, eventHubName, consumerGroup string,
	_ *azeventhubs.ListCheckpointsOptions,
) ([]azeventhubs.Checkpoint, error) {
	listed, err := c.processor.ListCheckpoints(ctx, groupOf(fullyQualifiedNamespace, eventHubName, consumerGroup))
	if err != nil {
		return nil, err
	}

	checkpoints := make([]azeventhubs.Checkpoint, len(listed))
	for i, cp := range listed {
		checkpoints[i] = azeventhubs.Checkpoint{
			FullyQualifiedNamespace: fullyQualifiedNamespace,
			EventHubName:            eventHubName,
			ConsumerGroup:           consumerGroup,
			PartitionID:             cp.PartitionID,
			Offset:                  record.NullableOffset(cp),
			SequenceNumber:          record.NullableNumber(cp.Position),
		}
	}

	return checkpoints, nil
}

// SetCheckpoint writes a checkpoint and returns when it is durable.
//
// It retries transient failures until ctx is canceled. Errors: [tenure.ErrInvalidArgument], before any request is sent,
// if a name is empty or the checkpoint has neither offset nor sequence number; [tenure.ErrOwnershipLost] if another
// consumer owns the partition, or has owned it since this reader started; [tenure.ErrCheckpointConflict], once, if
// another client wrote the checkpoint; ctx's error, with [tenure.ErrOutcomeUnknown] if the checkpoint may have been
// written; the permanent errors of [etcdstore.Claim.Checkpoint]. With [Options.UnfencedCheckpoints], it returns neither
// ErrOwnershipLost nor ErrCheckpointConflict.
func (c *CheckpointStore) SetCheckpoint(
	ctx context.Context, checkpoint azeventhubs.Checkpoint, _ *azeventhubs.SetCheckpointOptions,
) error {
	return c.processor.UpdateCheckpoint(ctx, record.WithNullable(tenure.Checkpoint{
		Group:       groupOf(checkpoint.FullyQualifiedNamespace, checkpoint.EventHubName, checkpoint.ConsumerGroup),
		PartitionID: checkpoint.PartitionID,
	}, checkpoint.SequenceNumber, checkpoint.Offset))
}

// groupOf returns the group with case-folded names, as used in keys.
func groupOf(namespace, hub, consumerGroup string) tenure.Group {
	return record.FoldGroup(tenure.Group{
		Namespace: namespace,
		Stream:    hub,
		Name:      consumerGroup,
	})
}

// partition identifies a partition.
type partition struct {
	group tenure.Group
	id    string
}
