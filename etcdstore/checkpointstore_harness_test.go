package etcdstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// processor is a process that calls its checkpoint store as the Processor of an SDK does. The processors of a test
// share one group, and their helpers concern its partition 0.
type processor struct {
	etcdstore.Inspected

	t       *testing.T
	process *processtest.Process
	link    *etcdsim.Link // to a simulated etcd; nil for a real one
	group   tenure.Group
	name    string // its owner ID
}

func newProcessor(t *testing.T, process *processtest.Process, name string) *processor {
	t.Helper()

	return &processor{
		Inspected: etcdstore.On(process.Store, sdkstore.Options{}),
		t:         t,
		process:   process,
		group:     harness.Group(t),
		name:      name,
	}
}

// startProcessor starts a processor on a real etcd.
func startProcessor(t *testing.T, endpoints []string, name string) *processor {
	t.Helper()

	return newProcessor(t, processtest.Start(t, endpoints, nil), name)
}

// fleet starts processors on a simulated etcd.
type fleet struct {
	t    *testing.T
	etcd *etcdsim.Etcd
	log  *zap.Logger // for the next processor
}

// newFleet must be called in a synctest bubble.
func newFleet(t *testing.T) *fleet {
	t.Helper()

	return &fleet{t: t, etcd: etcdsim.New(t, 1), log: zap.NewNop()}
}

func (f *fleet) start(name string) *processor {
	f.t.Helper()
	ctx := f.t.Context()

	client, link := f.etcd.Client()
	store, err := etcdstore.New(ctx, client, &etcdstore.Options{Logger: f.log, Clock: testkit.Clock()})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { require.NoError(f.t, store.Close(ctx)) })

	p := newProcessor(f.t, &processtest.Process{Client: client, Keeper: store.Session().Keeper, Store: store}, name)
	p.link = link

	return p
}

// claim claims the partition without an ETag, as if it had no record, and requires that the claim wins.
func (p *processor) claim() tenure.Ownership {
	p.t.Helper()

	return p.claimWith("")
}

// claimWith claims the partition with an ETag, and requires that the claim wins.
func (p *processor) claimWith(etag string) tenure.Ownership {
	p.t.Helper()

	won, err := p.ClaimOwnership(harness.Context(p.t), []tenure.Ownership{
		{Group: p.group, PartitionID: "0", OwnerID: p.name, ETag: etag},
	})
	require.NoError(p.t, err)
	require.Len(p.t, won, 1)

	return won[0]
}

// renew renews one of the processor's ownerships.
func (p *processor) renew(own tenure.Ownership) tenure.Ownership {
	p.t.Helper()
	require.Equal(p.t, p.name, own.OwnerID)

	return p.claimWith(own.ETag)
}

// steal claims the partition from another owner.
func (p *processor) steal(from tenure.Ownership) tenure.Ownership {
	p.t.Helper()
	require.NotEqual(p.t, p.name, from.OwnerID)

	return p.claimWith(from.ETag)
}

// claimListed lists the ownerships, and claims the partition regardless of its owner.
func (p *processor) claimListed() {
	p.t.Helper()

	etag := ""
	if listed := p.listOwnership(); len(listed) > 0 {
		etag = listed[0].ETag
	}

	p.claimWith(etag)
}

// release deletes the record of an ownership, and requires that it was still the processor's.
func (p *processor) release(own tenure.Ownership) {
	p.t.Helper()

	released, err := p.Release(harness.Context(p.t), own)
	require.NoError(p.t, err)
	require.Equal(p.t, 1, released)
}

// relinquish leaves the record of an ownership without an owner, and requires that this succeeds.
func (p *processor) relinquish(own tenure.Ownership) {
	p.t.Helper()

	relinquished, err := p.tryRelinquish(harness.Context(p.t), own)
	require.NoError(p.t, err)
	require.Len(p.t, relinquished, 1)
}

func (p *processor) tryRelinquish(ctx context.Context, own tenure.Ownership) ([]tenure.Ownership, error) {
	own.OwnerID = ""

	return p.ClaimOwnership(ctx, []tenure.Ownership{own})
}

func (p *processor) listOwnership() []tenure.Ownership {
	p.t.Helper()

	listed, err := p.ListOwnership(harness.Context(p.t), p.group)
	require.NoError(p.t, err)

	return listed
}

func (p *processor) ownershipKey() string {
	return p.process.Store.Session().Keys.Key(p.group, record.KindOwnership, "0")
}

// listCheckpoints lists the checkpoints, as a Processor does before it opens a reader for any partition.
func (p *processor) listCheckpoints() []tenure.Checkpoint {
	p.t.Helper()

	listed, err := p.ListCheckpoints(harness.Context(p.t), p.group)
	require.NoError(p.t, err)

	return listed
}

// checkpoint writes a checkpoint, and requires that the store accepts it.
func (p *processor) checkpoint(sequence int64) {
	p.t.Helper()
	require.NoError(p.t, p.tryCheckpoint(sequence))
}

func (p *processor) tryCheckpoint(sequence int64) error {
	return p.UpdateCheckpoint(harness.Context(p.t), p.checkpointAt(tenure.At(sequence)))
}

// tryOffset writes a checkpoint without a sequence number.
func (p *processor) tryOffset(offset string) error {
	return p.UpdateCheckpoint(harness.Context(p.t), p.checkpointAt(tenure.AtOffset(offset)))
}

func (p *processor) checkpointAt(position tenure.Position) tenure.Checkpoint {
	return tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: position}
}

// storedCheckpoint reads the checkpoint from etcd. Unlike listCheckpoints, it tells the arbiter nothing.
func (p *processor) storedCheckpoint() tenure.Checkpoint {
	p.t.Helper()

	listed, err := p.process.Store.ListCheckpoints(harness.Context(p.t), p.group)
	require.NoError(p.t, err)
	require.Len(p.t, listed, 1)

	return listed[0]
}

// requireCheckpoint requires that the checkpoint in etcd is at a sequence number.
func (p *processor) requireCheckpoint(sequence int64) {
	p.t.Helper()
	require.Equal(p.t, sequence, p.storedCheckpoint().Position.SequenceNumber())
}

// memberLeaves lets an owner that is not a Processor claim the partition, and release it with a last checkpoint.
func memberLeaves(t *testing.T, endpoints []string, last tenure.Checkpoint) {
	t.Helper()

	member := processtest.Start(t, endpoints, nil).Store
	owned, err := member.Claim(t.Context(), harness.Group(t), "member", []string{"0"}, nil)
	require.NoError(t, err)
	require.Len(t, owned, 1)

	require.NoError(t, owned[0].ReleaseWithCheckpoint(t.Context(), last))
}

// inBackground starts a call, and returns the channel that receives its result.
func inBackground[T any](call func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- call() }()

	return result
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // It advances the clock of a synctest bubble.
}

// passFirstAudit waits for the audit that follows a claim. Until the next one, the store notices no change by itself.
func passFirstAudit() { pass(100 * time.Millisecond) }

// within returns a context with a timeout.
func within(t *testing.T, timeout time.Duration) context.Context {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)

	return ctx
}
