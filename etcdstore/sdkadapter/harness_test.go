package sdkadapter_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

// process is a program that calls an adapter as the SDK does.
type process struct {
	*sdkadapter.Adapter

	t     *testing.T
	store *etcdstore.CheckpointStore // below the adapter
	group tenure.Group               // as the program spells it; the same for all processes of a test
}

// start starts a process on the shared etcd.
func start(t *testing.T) *process {
	t.Helper()

	return startOn(t, etcdtest.Shared(), nil)
}

// startOn starts a process that runs until the test ends. log may be nil.
func startOn(t *testing.T, endpoints []string, log *zap.Logger) *process {
	t.Helper()

	options := &etcdstore.CheckpointStoreOptions{LeaseTTL: 20 * time.Second, Logger: log}
	store, err := etcdstore.NewCheckpointStore(t.Context(), etcdtest.NewClient(t, endpoints), options)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.Background())) })

	// Each name has both upper and lower case, as in Azure.
	group := groupOf("Contoso.servicebus.windows.net", testkit.UniqueName(t), "$Default")

	return &process{Adapter: sdkadapter.New(store), t: t, store: store, group: group}
}

// ownership returns the claim of a partition that has never been owned.
func (p *process) ownership(owner, partition string) azeventhubs.Ownership {
	return azeventhubs.Ownership{
		FullyQualifiedNamespace: p.group.Namespace,
		EventHubName:            p.group.Stream,
		ConsumerGroup:           p.group.Name,
		PartitionID:             partition,
		OwnerID:                 owner,
	}
}

// checkpoint returns a checkpoint whose offset is ten times its sequence number.
func (p *process) checkpoint(partition string, sequenceNumber int64) azeventhubs.Checkpoint {
	return azeventhubs.Checkpoint{
		FullyQualifiedNamespace: p.group.Namespace,
		EventHubName:            p.group.Stream,
		ConsumerGroup:           p.group.Name,
		PartitionID:             partition,
		SequenceNumber:          &sequenceNumber,
		Offset:                  new(strconv.FormatInt(10*sequenceNumber, 10)),
	}
}

// claim returns the claims that win.
func (p *process) claim(claims ...azeventhubs.Ownership) []azeventhubs.Ownership {
	p.t.Helper()

	won, err := p.ClaimOwnership(p.t.Context(), claims, nil)
	require.NoError(p.t, err)

	return won
}

func (p *process) listOwnership() []azeventhubs.Ownership {
	p.t.Helper()

	listed, err := p.tryListOwnership(p.t.Context())
	require.NoError(p.t, err)

	return listed
}

func (p *process) tryListOwnership(ctx context.Context) ([]azeventhubs.Ownership, error) {
	return p.ListOwnership(ctx, p.group.Namespace, p.group.Stream, p.group.Name, nil)
}

func (p *process) listCheckpoints() []azeventhubs.Checkpoint {
	p.t.Helper()

	listed, err := p.tryListCheckpoints()
	require.NoError(p.t, err)

	return listed
}

func (p *process) tryListCheckpoints() ([]azeventhubs.Checkpoint, error) {
	return p.ListCheckpoints(p.t.Context(), p.group.Namespace, p.group.Stream, p.group.Name, nil)
}

func (p *process) tryCheckpoint(partition string, sequenceNumber int64) error {
	return p.SetCheckpoint(p.t.Context(), p.checkpoint(partition, sequenceNumber), nil)
}

// as returns an ownership as another owner would claim it.
func as(owner string, ownership azeventhubs.Ownership) azeventhubs.Ownership {
	ownership.OwnerID = owner

	return ownership
}

func groupOf(namespace, hub, group string) tenure.Group {
	return tenure.Group{Namespace: namespace, Stream: hub, Name: group}
}
