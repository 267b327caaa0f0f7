package sdkadapter_test

import (
	"context"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/storetest"
	"github.com/tenure-go/tenure/internal/record"
)

// The conformance suite passes through the adapter, so the conversion to the SDK's types and back loses nothing.
func TestConformance(t *testing.T) {
	t.Parallel()
	for name, nodes := range map[string]int{"one etcd node": 1, "three etcd nodes": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			if nodes > 1 {
				testkit.SkipUnlessIntegration(t) // The cluster takes seconds to start and to stop.
			}

			cluster := etcdtest.StartCluster(t, nodes)
			newClient := func() *clientv3.Client { return cluster.Client(t) }

			storetest.Run(t, newClient, func(store *etcdstore.CheckpointStore) storetest.CheckpointStore {
				return &adapted{sdkadapter.New(store)}
			})
		})
	}
}

// adapted is the inverse of the adapter: it gives a store with the SDK's types those of the conformance suite.
type adapted struct{ store azeventhubs.CheckpointStore }

var _ storetest.CheckpointStore = (*adapted)(nil)

func (a *adapted) ClaimOwnership(ctx context.Context, ownerships []tenure.Ownership) ([]tenure.Ownership, error) {
	var claims []azeventhubs.Ownership
	for _, o := range ownerships {
		claim := azeventhubs.Ownership{
			FullyQualifiedNamespace: o.Namespace,
			EventHubName:            o.Stream,
			ConsumerGroup:           o.Name,
			PartitionID:             o.PartitionID,
			OwnerID:                 o.OwnerID,
			LastModifiedTime:        o.LastModifiedTime,
		}

		// The SDK passes nil for a partition that it has not listed.
		if o.ETag != "" {
			claim.ETag = new(azcore.ETag(o.ETag))
		}

		claims = append(claims, claim)
	}

	won, err := a.store.ClaimOwnership(ctx, claims, nil)

	return ownershipsOf(won), err
}

func (a *adapted) ListOwnership(ctx context.Context, g tenure.Group) ([]tenure.Ownership, error) {
	listed, err := a.store.ListOwnership(ctx, g.Namespace, g.Stream, g.Name, nil)
	return ownershipsOf(listed), err
}

func ownershipsOf(all []azeventhubs.Ownership) []tenure.Ownership {
	var ownerships []tenure.Ownership
	for _, o := range all {
		ownerships = append(ownerships, tenure.Ownership{
			Group:            groupOf(o.FullyQualifiedNamespace, o.EventHubName, o.ConsumerGroup),
			PartitionID:      o.PartitionID,
			OwnerID:          o.OwnerID,
			ETag:             string(*o.ETag),
			LastModifiedTime: o.LastModifiedTime,
		})
	}

	return ownerships
}

func (a *adapted) ListCheckpoints(ctx context.Context, g tenure.Group) ([]tenure.Checkpoint, error) {
	listed, err := a.store.ListCheckpoints(ctx, g.Namespace, g.Stream, g.Name, nil)

	var checkpoints []tenure.Checkpoint
	for _, c := range listed {
		checkpoints = append(checkpoints, record.WithNullable(tenure.Checkpoint{
			Group:       groupOf(c.FullyQualifiedNamespace, c.EventHubName, c.ConsumerGroup),
			PartitionID: c.PartitionID,
		}, c.SequenceNumber, c.Offset))
	}

	return checkpoints, err
}

func (a *adapted) UpdateCheckpoint(ctx context.Context, c tenure.Checkpoint) error {
	return a.store.SetCheckpoint(ctx, azeventhubs.Checkpoint{
		FullyQualifiedNamespace: c.Namespace,
		EventHubName:            c.Stream,
		ConsumerGroup:           c.Name,
		PartitionID:             c.PartitionID,
		SequenceNumber:          record.NullableNumber(c.Position),
		Offset:                  record.NullableOffset(c),
	}, nil)
}
