package etcdstore_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// processor is a process with a Processor, in a group that the test's processes share.
type processor struct {
	etcdstore.Inspected

	process *processtest.Process
	group   tenure.Group
	name    string
}

func startProcessor(t *testing.T, endpoints []string, name string) *processor {
	t.Helper()
	p := processtest.Start(t, endpoints, nil)
	return &processor{etcdstore.On(p.Store, sdkstore.Options{}), p, harness.Group(t), name}
}

// claim claims partition 0 with a record's ETag, and requires that the claim succeeds.
func (p *processor) claim(t *testing.T, etag string) tenure.Ownership {
	t.Helper()
	won, err := p.ClaimOwnership(harness.Context(t), []tenure.Ownership{
		{Group: p.group, PartitionID: "0", OwnerID: p.name, ETag: etag},
	})
	require.NoError(t, err)
	require.Len(t, won, 1)
	return won[0]
}

// release releases an ownership, and requires that it was still the processor's.
func (p *processor) release(t *testing.T, o tenure.Ownership) {
	t.Helper()
	released, err := p.Release(harness.Context(t), o)
	require.NoError(t, err)
	require.Equal(t, 1, released)
}

// write writes a checkpoint of partition 0.
func (p *processor) write(t *testing.T, sequence int64) error {
	t.Helper()
	return p.UpdateCheckpoint(harness.Context(t),
		tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.At(sequence)})
}

// requirePosition requires that partition 0 has a checkpoint at a sequence number.
func (p *processor) requirePosition(t *testing.T, sequence int64) {
	t.Helper()
	listed, err := p.process.Store.ListCheckpoints(harness.Context(t), p.group)
	require.NoError(t, err)
	require.Len(t, listed, 1)
	require.Equal(t, sequence, listed[0].Position.SequenceNumber())
}

// In TestFence_ListingDoesNotAdmitOldReader, a partition is stolen between two listings of a Processor that has a
// reader for it. The second listing does not show where that reader started.
func TestFence_ListingDoesNotAdmitOldReader(t *testing.T) {
	t.Parallel()
	a, b := startProcessor(t, etcdtest.Shared(), "a"), startProcessor(t, etcdtest.Shared(), "b")
	first := a.claim(t, "")
	_, err := a.ListCheckpoints(harness.Context(t), a.group)
	require.NoError(t, err)

	stolen := b.claim(t, first.ETag)
	require.NoError(t, b.write(t, 100))
	_, err = a.ListCheckpoints(harness.Context(t), a.group) // for another partition that it has claimed
	require.NoError(t, err)
	b.release(t, stolen)

	require.ErrorIs(t, a.write(t, 20), tenure.ErrOwnershipLost)
	a.requirePosition(t, 100)
}

// A checkpoint is delayed. Meanwhile, another owner steals the partition, advances it, and gives it back.
func TestFence_SlowCheckpointDoesNotOverwriteNewer(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	client := etcdtest.NewClient(t, etcdtest.Shared(), sent.OnClient)
	store, err := etcdstore.NewWithKeeper(client, harness.StartKeeper(t, client, 20*time.Second), nil)
	require.NoError(t, err)
	a := &processor{etcdstore.On(store, sdkstore.Options{}), nil, harness.Group(t), "a"}
	b := startProcessor(t, etcdtest.Shared(), "b")
	first := a.claim(t, "")
	require.NoError(t, a.write(t, 1))

	sending, deliver := make(chan struct{}), make(chan struct{})
	sent.SetHooks(func(*pb.TxnRequest) {
		sent.SetHooks(nil, nil)
		close(sending)
		<-deliver
	}, nil)
	store.Session().Txn.AssumeSlow()
	written := make(chan error, 1)
	go func() { written <- a.write(t, 2) }()
	<-sending
	taken := b.claim(t, first.ETag)
	require.NoError(t, b.write(t, 1000))
	b.release(t, taken)
	a.claim(t, first.ETag)
	close(deliver)
	require.ErrorIs(t, <-written, tenure.ErrOwnershipLost)
	require.ErrorIs(t, a.write(t, 3), tenure.ErrOwnershipLost, "the old reader still has events from before")
	b.requirePosition(t, 1000)
	require.NoError(t, a.write(t, 1001))
}

// A Processor loses its lease. Before it gets a new one, another owner claims, advances and releases the partition. The
// Processor's reader predates all that.
func TestFence_RejectsStaleReaderAfterLeaseLoss(t *testing.T) {
	t.Parallel()
	a, b := startProcessor(t, etcdtest.Shared(), "a"), startProcessor(t, etcdtest.Shared(), "b")
	won := a.claim(t, "")
	require.NoError(t, a.write(t, 10))
	a.process.ReplaceLease(t)
	require.NoError(t, a.write(t, 11), "the store has kept the partition")
	b.claim(t, a.list(t)[0].ETag)
	require.NoError(t, b.write(t, 50))
	a.process.ReplaceLease(t)
	require.ErrorIs(t, a.write(t, 12), tenure.ErrOwnershipLost)
	require.NotEqual(t, won.ETag, a.list(t)[0].ETag)
	b.requirePosition(t, 50)
}

// claimListed claims partition 0 with the etag that a listing returns.
func (p *processor) claimListed(t *testing.T) {
	t.Helper()
	etag := ""
	for _, o := range p.list(t) {
		etag = o.ETag
	}
	p.claim(t, etag)
}

func (p *processor) list(t *testing.T) []tenure.Ownership {
	t.Helper()
	listed, err := p.ListOwnership(harness.Context(t), p.group)
	require.NoError(t, err)
	return listed
}

// TestClaimOwnership_RelinquishesAfterReclaim relinquishes with the ETags from before the reclaim, which are all that
// the SDK knows until its next round.
func TestClaimOwnership_RelinquishesAfterReclaim(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	won := a.claim(t, "")
	a.process.ReplaceLease(t)
	won.OwnerID = ""
	relinquished, err := a.ClaimOwnership(harness.Context(t), []tenure.Ownership{won})
	require.NoError(t, err)
	require.Len(t, relinquished, 1)
	require.Empty(t, a.list(t)[0].OwnerID)
}

// TestClaimOwnership_RenewsListingFromBeforeLeaseLoss delays the response to a listing until the lease under which it
// started is lost. The Processor can still renew what it listed.
func TestClaimOwnership_RenewsListingFromBeforeLeaseLoss(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	keeper := harness.StartKeeper(t, client, 10*time.Second) // It must outlast the shutdown of etcd.
	store, err := etcdstore.NewWithKeeper(client, keeper, nil)
	require.NoError(t, err)
	a := &processor{etcdstore.On(store, sdkstore.Options{}), nil, harness.Group(t), "a"}
	a.claim(t, "")
	old, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)
	cluster.Node(0).Stop()
	require.NoError(t, old.Err())
	listed := make(chan []tenure.Ownership, 1)
	go func() {
		found, _ := a.ListOwnership(harness.Context(t), a.group)
		listed <- found
	}()
	<-old.Done()
	cluster.Node(0).Restart()
	found := <-listed
	require.Len(t, found, 1)
	a.claim(t, found[0].ETag)
}

// An owner has handled events ahead of the checkpoint's position, and a processor of an SDK claims the partition. The
// store removes the list before the processor starts, and writes no other checkpoint when the processor renews its
// claim.
func TestClaimOwnership_ClearsAheadList(t *testing.T) {
	t.Parallel()
	b := startProcessor(t, etcdtest.Shared(), "b")
	owned, err := processtest.Start(t, etcdtest.Shared(), nil).Store.Claim(t.Context(), b.group, "a", []string{"0"}, nil)
	require.NoError(t, err)
	last := tenure.Checkpoint{Position: tenure.At(41), State: tenure.CheckpointState{Ahead: "41,0,1,958"}}
	require.NoError(t, owned[0].ReleaseWithCheckpoint(t.Context(), last))

	won := b.claim(t, "")
	checkpoint := func() tenure.Checkpoint {
		found, err := b.process.Store.ListCheckpoints(harness.Context(t), b.group)
		require.NoError(t, err)
		return found[0]
	}
	first := checkpoint()
	require.EqualValues(t, 41, first.Position.SequenceNumber())
	require.Empty(t, first.State.Ahead)
	b.claim(t, won.ETag) // renews it
	require.Equal(t, first, checkpoint())
	require.NoError(t, b.write(t, 42))
}

// TestClaimOwnership_FailedRelinquishIsReleasedLater stops a Processor while etcd rejects puts.
func TestClaimOwnership_FailedRelinquishIsReleasedLater(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	a := startProcessor(t, etcd.Endpoints(), "a")
	won := a.claim(t, "")
	etcd.FillUp(t)
	won.OwnerID = ""
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := a.ClaimOwnership(ctx, []tenure.Ownership{won})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	etcd.FreeSpace(t)
	require.Eventually(t, func() bool {
		listed, err := a.ListOwnership(harness.Context(t), a.group)
		return err == nil && (len(listed) == 0 || listed[0].OwnerID == "")
	}, harness.Timeout, 10*time.Millisecond)
}

// An event hub is recreated, and the checkpoint that another owner left is beyond all events of the new hub.
func TestFence_AdmitsReaderOfRecreatedHub(t *testing.T) {
	t.Parallel()
	hub := "first"
	a := startProcessor(t, etcdtest.Shared(), "a")
	a.Inspected = etcdstore.On(a.process.Store, sdkstore.Options{
		Generation: func(context.Context, tenure.Group) string { return hub },
	})
	a.release(t, a.claim(t, ""))
	other, err := processtest.Start(t, etcdtest.Shared(), nil).Store.Claim(t.Context(), a.group, "b", []string{"0"}, nil)
	require.NoError(t, err)
	left := tenure.Checkpoint{Position: tenure.At(100).WithGeneration(hub)}
	require.NoError(t, other[0].ReleaseWithCheckpoint(t.Context(), left))

	hub = "second"
	a.claim(t, "")
	listed, err := a.ListCheckpoints(harness.Context(t), a.group)
	require.NoError(t, err)
	require.Equal(t, int64(-1), listed[0].Position.SequenceNumber())
	require.Equal(t, "-1", listed[0].Position.Offset())
	require.NoError(t, a.write(t, 3))
	listed, err = a.ListCheckpoints(harness.Context(t), a.group)
	require.NoError(t, err)
	require.Equal(t, int64(3), listed[0].Position.SequenceNumber())
	require.Equal(t, "second", listed[0].Position.Generation())
}

// TestFence_LateStartPositionsAreRejected writes the checkpoint of a partition that the store has never owned. A copy
// of each request arrives before it, as if the answer had been lost, and another one at the end. In between, an
// operator corrects the checkpoint.
func TestFence_LateStartPositionsAreRejected(t *testing.T) {
	t.Parallel()
	direct, sent := etcdtest.NewClient(t, etcdtest.Shared()), network.NewTxnCounter()
	store, err := etcdstore.NewWithKeeper(etcdtest.NewClient(t, etcdtest.Shared(), sent.OnClient), nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.Background())) })
	a := &processor{etcdstore.On(store, sdkstore.Options{}), nil, harness.Group(t), ""}
	operator := startProcessor(t, etcdtest.Shared(), "operator")
	for _, before := range []string{"no checkpoint", "a checkpoint"} {
		var copies []*pb.TxnRequest
		sent.SetHooks(func(request *pb.TxnRequest) {
			if !network.Writes(request) {
				return
			}
			copies = append(copies, request)
			answer, err := pb.NewKVClient(direct.ActiveConnection()).Txn(harness.Context(t), request)
			require.NoError(t, err)
			if answer.Succeeded {
				require.NoError(t, operator.process.Store.SetCheckpoint(harness.Context(t),
					tenure.Checkpoint{Group: a.group, PartitionID: "0", Position: tenure.At(5)}))
			}
		}, nil)
		require.ErrorIs(t, a.write(t, 1), tenure.ErrCheckpointConflict, before)
		require.NotEmpty(t, copies)
		for _, request := range copies {
			_, err := pb.NewKVClient(direct.ActiveConnection()).Txn(harness.Context(t), request)
			require.NoError(t, err)
		}
		operator.requirePosition(t, 5)
	}
}

// simulatedProcessors returns a function that starts a processor on a simulated etcd. Call it in a synctest bubble.
func simulatedProcessors(t *testing.T) func(name string) *processor {
	t.Helper()
	etcd := etcdsim.New(t, 1)

	return func(name string) *processor {
		p, _ := simulatedProcessor(t, etcd, name, zap.NewNop())
		return p
	}
}

// simulatedProcessor starts a processor, and returns it with its link to etcd.
func simulatedProcessor(t *testing.T, etcd *etcdsim.Etcd, name string, log *zap.Logger) (*processor, *etcdsim.Link) {
	t.Helper()
	ctx := t.Context()
	client, link := etcd.Client()
	store, err := etcdstore.New(ctx, client, &etcdstore.Options{Logger: log, Clock: testkit.Clock()})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(ctx)) })

	process := &processtest.Process{Client: client, Keeper: store.Session().Keeper, Store: store}

	return &processor{etcdstore.On(store, sdkstore.Options{}), process, harness.Group(t), name}, link
}

// Another owner has claimed, advanced and released the partition. The former owner's reader is still open.
func TestFence_FormerOwnerCannotRewind(t *testing.T) {
	t.Parallel()
	writeOffset := func(t *testing.T, p *processor) error {
		t.Helper()
		return p.UpdateCheckpoint(t.Context(),
			tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.AtOffset("11")})
	}
	list := func(t *testing.T, p *processor) {
		t.Helper()
		_, err := p.ListCheckpoints(t.Context(), p.group)
		require.NoError(t, err)
	}
	for name, test := range map[string]func(*testing.T, *processor){
		"concurrent checkpoints": func(t *testing.T, a *processor) {
			var writing sync.WaitGroup
			for n := range int64(4) {
				writing.Go(func() { assert.Error(t, a.write(t, 11+n)) })
			}
			writing.Wait()
		},
		"only offsets": func(t *testing.T, a *processor) {
			require.ErrorIs(t, writeOffset(t, a), tenure.ErrOwnershipLost)
			require.ErrorIs(t, writeOffset(t, a), tenure.ErrOwnershipLost)
			list(t, a) // for another partition
			require.ErrorIs(t, writeOffset(t, a), tenure.ErrOwnershipLost)
		},
		"only offsets, after a claim": func(t *testing.T, a *processor) {
			a.claimListed(t)
			require.ErrorIs(t, writeOffset(t, a), tenure.ErrOwnershipLost)
			require.ErrorIs(t, writeOffset(t, a), tenure.ErrOwnershipLost)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				start := simulatedProcessors(t)
				a, b := start("a"), start("b")
				first := a.claim(t, "")
				require.NoError(t, a.write(t, 10))
				taken := b.claim(t, first.ETag)
				require.NoError(t, b.write(t, 5000))
				b.release(t, taken)
				test(t, a)
				b.requirePosition(t, 5000)

				a.claimListed(t)
				list(t, a)
				require.NoError(t, writeOffset(t, a), "a new reader starts at the listed checkpoint")
			})
		})
	}
}

// An operator resets a partition while it is unowned. Then the processor claims it again.
func TestFence_ReportsResetOfUnownedPartition(t *testing.T) {
	t.Parallel()
	for _, reader := range []string{"open", "new"} {
		t.Run(reader, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				start := simulatedProcessors(t)
				a, operator := start("a"), start("operator")
				first := a.claim(t, "")
				require.NoError(t, a.write(t, 10))
				a.release(t, first)
				require.NoError(t, operator.write(t, 2))
				a.claim(t, "")
				if reader == "open" {
					require.ErrorIs(t, a.write(t, 11), tenure.ErrCheckpointConflict)
					a.requirePosition(t, 2)
				} else {
					_, err := a.ListCheckpoints(t.Context(), a.group)
					require.NoError(t, err)
				}
				require.NoError(t, a.write(t, 3))
			})
		})
	}
}

// A processor relinquishes its partitions with the context that has stopped it, or with one that expires meanwhile.
func TestClaimOwnership_RelinquishOutlivesContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := simulatedProcessors(t)("a")
		won := a.claim(t, "")
		won.OwnerID = ""
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, _ = a.ClaimOwnership(ctx, []tenure.Ownership{won})
		require.Empty(t, a.list(t))

		won = a.claim(t, "")
		won.OwnerID = ""
		ctx, cancel = context.WithTimeout(t.Context(), time.Microsecond)
		defer cancel()
		began := time.Now()
		_, err := a.ClaimOwnership(ctx, []tenure.Ownership{won})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, time.Microsecond, time.Since(began))
	})
}

// A tool has reset the checkpoint, so the reader's next checkpoint gets a conflict. An invalid one must not use it up.
func TestUpdateCheckpoint_ValidatesBeforeFence(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	tool := processtest.Start(t, etcdtest.Shared(), nil).Store

	owned := a.claim(t, "")
	require.NoError(t, a.write(t, 10))
	reset := tenure.Checkpoint{Group: a.group, PartitionID: "0", Position: tenure.At(5)}
	require.NoError(t, tool.SetCheckpoint(harness.Context(t), reset))
	a.claim(t, owned.ETag)

	withoutPosition := tenure.Checkpoint{Group: a.group, PartitionID: "0"}
	require.ErrorIs(t, a.UpdateCheckpoint(harness.Context(t), withoutPosition), tenure.ErrInvalidArgument)

	require.ErrorIs(t, a.write(t, 11), tenure.ErrCheckpointConflict)
	a.requirePosition(t, 5)
}

func TestReadCheckpoint_RejectsEmptyPartitionID(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")

	_, _, err := a.ReadCheckpoint(harness.Context(t), a.group, "")
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)

	_, _, err = a.PeekCheckpoint(harness.Context(t), a.group, "")
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // It advances the clock of a synctest bubble.
}

// within returns a context that expires after a while.
func within(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)

	return ctx
}

// listCheckpoints lists the checkpoints, as a Processor does before it opens any partition.
func (p *processor) listCheckpoints(t *testing.T) {
	t.Helper()
	_, err := p.ListCheckpoints(t.Context(), p.group)
	require.NoError(t, err)
}

// relinquish relinquishes an ownership, and requires that this succeeds.
func (p *processor) relinquish(t *testing.T, o tenure.Ownership) {
	t.Helper()
	o.OwnerID = ""
	relinquished, err := p.ClaimOwnership(t.Context(), []tenure.Ownership{o})
	require.NoError(t, err)
	require.Len(t, relinquished, 1)
}

// regainedAt returns a processor that owns partition 0 for the second time. Another owner has left the checkpoint.
func regainedAt(t *testing.T, sequence int64) *processor {
	t.Helper()
	start := simulatedProcessors(t)
	a, b := start("a"), start("b")

	stolen := b.claim(t, a.claim(t, "").ETag)
	require.NoError(t, b.write(t, sequence))
	a.claim(t, stolen.ETag)
	a.listCheckpoints(t)

	return a
}

// The hub refuses the stored offset, so each new reader starts at the earliest event.
func TestFence_AdmitsReaderThatRestartsBelowFloor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := regainedAt(t, 5000)

		// The first checkpoint might be from a reader of the first ownership.
		require.ErrorIs(t, a.write(t, 100), tenure.ErrOwnershipLost)

		// The program closes the reader and opens another one, which comes no further.
		a.claimListed(t)
		a.listCheckpoints(t)
		require.NoError(t, a.write(t, 100))
		require.NoError(t, a.write(t, 101))
		a.requirePosition(t, 101)
	})
}

// The new reader's first checkpoint is stored, but its response is lost.
func TestFence_AdmitsReaderBelowFloorAfterTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		a, link := simulatedProcessor(t, etcd, "a", zap.NewNop())
		b, _ := simulatedProcessor(t, etcd, "b", zap.NewNop())

		// The owner has regained the partition, and has replaced a reader that the floor rejected.
		stolen := b.claim(t, a.claim(t, "").ETag)
		require.NoError(t, b.write(t, 5000))
		a.claim(t, stolen.ETag)
		a.listCheckpoints(t)
		require.ErrorIs(t, a.write(t, 11), tenure.ErrOwnershipLost)
		a.listCheckpoints(t)

		link.Cut(etcdsim.ToClient)
		at := tenure.Checkpoint{Group: a.group, PartitionID: "0", Position: tenure.At(11)}
		require.ErrorIs(t, a.UpdateCheckpoint(within(t, 500*time.Millisecond), at), tenure.ErrOutcomeUnknown)
		link.Heal()

		require.NoError(t, a.write(t, 12))
	})
}

// The earliest events expire all the time, so each new reader starts a little later than the rejected one.
func TestFence_AdmitsReaderThatRestartsLaterEachTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := regainedAt(t, 5000)

		// These look like the checkpoints of one leftover reader.
		for n := range int64(5) {
			require.ErrorIs(t, a.write(t, 100+n), tenure.ErrOwnershipLost)
			a.listCheckpoints(t)
		}

		// But the partition makes no progress, so the floor ends.
		require.NoError(t, a.write(t, 105))
	})
}

// A leftover reader ignores its rejections, while its process reads the partition with a new one.
func TestFence_RejectsLeftoverReaderThatIgnoresRejections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := regainedAt(t, 5000)

		// Repeating a rejected checkpoint does not help.
		require.ErrorIs(t, a.write(t, 11), tenure.ErrOwnershipLost)
		require.ErrorIs(t, a.write(t, 11), tenure.ErrOwnershipLost)

		// Neither do any number of listings for a lag metric.
		for n := range int64(20) {
			a.listCheckpoints(t)
			require.ErrorIs(t, a.write(t, 12+n), tenure.ErrOwnershipLost)
			require.NoError(t, a.write(t, 5001+n))
		}
	})
}

// A former owner does everything that ends a floor, but does not claim the partition again.
func TestFence_FloorStaysForFormerOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		a, b := start("a"), start("b")

		// Its successor comes and goes.
		stolen := b.claim(t, a.claim(t, "").ETag)
		require.NoError(t, b.write(t, 5000))
		b.release(t, stolen)

		for range 10 {
			require.ErrorIs(t, a.write(t, 11), tenure.ErrOwnershipLost)
			a.listCheckpoints(t)
		}
	})
}

// A successor comes and goes so quickly that the former owner still takes the partition for its own.
func TestFence_FloorStaysForOwnerThatHasNotNoticedLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		a, b := start("a"), start("b")
		first := a.claim(t, "")
		pass(100 * time.Millisecond) // The first audit is over.

		stolen := b.claim(t, first.ETag)
		require.NoError(t, b.write(t, 5000))
		b.release(t, stolen)

		for range 3 {
			a.listCheckpoints(t)
			require.ErrorIs(t, a.write(t, 11), tenure.ErrOwnershipLost)
		}
	})
}

// A former owner's sidecar restarts after the successor has left. Its leftover reader goes on, and a lag metric lists.
func TestFence_FloorStaysBehindSidecarWithoutClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		a, b := start("a"), start("b")
		a.Inspected = etcdstore.OnAsGateway(a.process.Store, sdkstore.Options{UnknownReaders: true})

		won := b.claim(t, "")
		require.NoError(t, b.write(t, 5000))
		b.relinquish(t, won)

		for n := range int64(10) {
			require.ErrorIs(t, a.write(t, 11+n), tenure.ErrOwnershipLost)
			a.listCheckpoints(t)
		}
	})
}

// A reader without a claim stores only offsets. An operator resets it backwards, and a lag metric lists.
func TestFence_ReportsResetToReaderWithOnlyOffsets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		a, operator := start("a"), start("operator")
		at := tenure.Checkpoint{Group: a.group, PartitionID: "0", Position: tenure.AtOffset("100")}
		a.listCheckpoints(t)
		require.NoError(t, a.UpdateCheckpoint(t.Context(), at))

		require.NoError(t, operator.write(t, 2))
		a.listCheckpoints(t)

		at.Position = tenure.AtOffset("101")
		require.Error(t, a.UpdateCheckpoint(t.Context(), at))
		a.requirePosition(t, 2)
	})
}

// The stored checkpoint has no position, so a reader without a claim starts at its default one.
func TestFence_AdmitsReaderAfterCheckpointWithoutPosition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		a, tool := start("a"), start("tool")
		empty := tenure.Checkpoint{Group: a.group, PartitionID: "0", EmptyOffset: true}
		require.NoError(t, tool.UpdateCheckpoint(t.Context(), empty))

		// The first listing is for another partition.
		a.listCheckpoints(t)
		a.listCheckpoints(t)
		require.NoError(t, a.write(t, 7))
	})
}

// An owner relinquishes a partition, and its process keeps running.
func TestUpdateCheckpoint_RelinquishedPartition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		former, successor, service := start("former"), start("successor"), start("service")
		successor.relinquish(t, successor.claim(t, former.claim(t, "").ETag))

		// The owner before it stays fenced.
		require.ErrorIs(t, former.write(t, 7), tenure.ErrOwnershipLost)

		// A process that has never owned the partition may set its position.
		require.NoError(t, service.write(t, 8))
		service.requirePosition(t, 8)
	})
}

// etcdctl make-mirror copies an ownership without its lease, so it never expires.
func TestUpdateCheckpoint_OwnershipWithoutLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := simulatedProcessors(t)
		a, service := start("a"), start("service")
		a.claim(t, "")

		// A put without a lease detaches the record from its lease.
		key := a.process.Store.Session().Keys.Key(a.group, record.KindOwnership, "0")
		found, err := a.process.Client.Get(t.Context(), key)
		require.NoError(t, err)
		_, err = a.process.Client.Put(t.Context(), key, string(found.Kvs[0].Value))
		require.NoError(t, err)

		require.Empty(t, service.list(t)[0].OwnerID)
		require.NoError(t, service.write(t, 7))
	})
}

// A long-lived service never claims. It lists the checkpoints immediately before each write.
func TestUpdateCheckpoint_ReplacesListedCheckpointWithoutClaim(t *testing.T) {
	t.Parallel()
	for name, second := range map[string]int64{"back": 50, "forward": 101} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				start := simulatedProcessors(t)
				service, consumer := start("service"), start("consumer")
				service.listCheckpoints(t)
				require.NoError(t, service.write(t, 5))

				// A consumer comes and goes.
				won := consumer.claim(t, "")
				require.NoError(t, consumer.write(t, 100))
				consumer.release(t, won)

				// The service has seen what it replaces.
				service.listCheckpoints(t)
				require.NoError(t, service.write(t, second))
			})
		})
	}
}

// The only process of a group renews its partitions with a timeout of 1 s, and etcd stalls for 1.5 s, as in a leader
// election. The lease is never in danger.
func TestClaimOwnership_RenewalThatTimesOutKeepsPartitions(t *testing.T) {
	t.Parallel()
	for name, direction := range map[string]etcdsim.Direction{"request": etcdsim.ToServer, "response": etcdsim.ToClient} {
		t.Run("late "+name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a, link := simulatedProcessor(t, etcdsim.New(t, 1), "a", zap.NewNop())
				owned, err := a.ClaimOwnership(t.Context(), harness.Claims(a.group, "a", harness.Partitions(32)))
				require.NoError(t, err)
				require.NoError(t, a.write(t, 1))

				// The call returns at its deadline, and etcd applies the renewal nevertheless.
				link.Cut(direction)
				_, err = a.ClaimOwnership(within(t, time.Second), owned)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
				pass(500 * time.Millisecond)
				link.Heal()

				// The readers go on, and no audit deletes the records.
				require.NoError(t, a.write(t, 2))
				pass(10 * time.Second)
				listed := a.list(t)
				require.Len(t, listed, 32)

				// The next round renews them.
				renewed, err := a.ClaimOwnership(t.Context(), listed)
				require.NoError(t, err)
				require.Len(t, renewed, 32)
			})
		})
	}
}

// renewalTimesOut renews an ownership with a timeout that is shorter than the way to etcd.
func (p *processor) renewalTimesOut(t *testing.T, link *etcdsim.Link, o tenure.Ownership) {
	t.Helper()
	link.Cut(etcdsim.ToServer)
	_, err := p.ClaimOwnership(within(t, time.Second), []tenure.Ownership{o})
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)

	link.Heal()
	pass(100 * time.Millisecond)
	require.NotEqual(t, o.ETag, p.list(t)[0].ETag, "etcd has applied it")
}

// The Processor has listed its ownership before etcd applies a late renewal, and claims it afterwards.
func TestClaimOwnership_RenewsWithETagFromBeforeLateRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, link := simulatedProcessor(t, etcdsim.New(t, 1), "a", zap.NewNop())
		won := a.claim(t, "")
		a.renewalTimesOut(t, link, won)

		a.claim(t, won.ETag)
	})
}

// The Go SDK's Run is canceled during a renewal. It then relinquishes with the ETags of the previous round.
func TestClaimOwnership_RelinquishesAfterLateRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, link := simulatedProcessor(t, etcdsim.New(t, 1), "a", zap.NewNop())
		won := a.claim(t, "")
		a.renewalTimesOut(t, link, won)

		a.relinquish(t, won)
		require.Empty(t, a.list(t)[0].OwnerID)
	})
}

// The next round is in flight when a checkpoint finds the late renewal.
func TestClaimOwnership_WinsAlthoughCheckpointFindsLateRenewal(t *testing.T) {
	t.Parallel()
	for name, owner := range map[string]string{"renewal": "a", "relinquishment": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a, link := simulatedProcessor(t, etcdsim.New(t, 1), "a", zap.NewNop())
				owned := a.claim(t, "")
				pass(100 * time.Millisecond) // The first audit is over.

				// The renewal reaches etcd, but its response takes too long.
				link.Delay(50 * time.Millisecond)
				_, err := a.ClaimOwnership(within(t, 75*time.Millisecond), []tenure.Ownership{owned})
				require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
				pass(50 * time.Millisecond)

				// The claim is sent during the second round trip of the rejected checkpoint.
				var writing sync.WaitGroup
				defer writing.Wait()
				writing.Go(func() { assert.NoError(t, a.write(t, 1)) })
				pass(160 * time.Millisecond)

				owned.OwnerID = owner
				won, err := a.ClaimOwnership(t.Context(), []tenure.Ownership{owned})
				require.NoError(t, err)
				require.Len(t, won, 1)
			})
		})
	}
}

// A restore brings back an earlier record of the same owner. If the store kept it like a late renewal, nothing would
// renew or delete it.
func TestUpdateCheckpoint_RestoredRecordIsNoRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		a, _ := simulatedProcessor(t, etcd, "a", zap.NewNop())
		first := a.claim(t, "")
		snapshot := etcd.Snapshot()
		a.claim(t, first.ETag)

		etcd.Restore(snapshot)
		require.ErrorIs(t, a.write(t, 1), tenure.ErrOwnershipLost)

		pass(time.Minute)
		require.Empty(t, a.list(t))
	})
}

// A renewal is applied late, and the Processor then hangs. The store keeps the partition, but must not hide the hang.
func TestListOwnership_AgesAfterLateRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		a, link := simulatedProcessor(t, etcd, "a", zap.NewNop())
		b, _ := simulatedProcessor(t, etcd, "b", zap.NewNop())
		a.claim(t, "")
		pass(time.Hour)
		a.claimListed(t)
		a.renewalTimesOut(t, link, a.list(t)[0])

		// The age counts from the last renewal that has returned.
		pass(2 * time.Minute)
		require.InDelta(t, 120, time.Since(b.list(t)[0].LastModifiedTime).Seconds(), 10)
	})
}

// A consumer loses its lease, writes a last checkpoint, and stops.
func TestClaimOwnership_RelinquishesAfterReclaimAndCheckpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		a, _ := simulatedProcessor(t, etcd, "a", zap.NewNop())
		won := a.claim(t, "")
		etcd.Revoke(etcd.LeaseOf(a.process.Store.Session().Keys.Key(a.group, record.KindOwnership, "0")))
		pass(5 * time.Second)

		// The checkpoint makes the store claim the partition again, with an ETag that the consumer never sees.
		require.NoError(t, a.write(t, 10))

		a.relinquish(t, won)
		require.Empty(t, a.list(t)[0].OwnerID)
	})
}

// An operator deletes an ownership, and its owner lists the partition as unowned before any audit.
func TestClaimOwnership_ClaimsOwnDeletedRecord(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := simulatedProcessors(t)("a")
		a.claim(t, "")
		_, err := a.process.Client.Delete(t.Context(), a.process.Store.Session().Keys.Key(a.group, record.KindOwnership, "0"))
		require.NoError(t, err)

		a.claim(t, "")
		require.NoError(t, a.write(t, 1))
	})
}

// etcd is restored so quickly that the lease survives. The record is then an older one of the same owner.
func TestClaimOwnership_RenewsRestoredRecord(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		a, _ := simulatedProcessor(t, etcd, "a", zap.NewNop())
		first := a.claim(t, "")
		snapshot := etcd.Snapshot()
		a.claim(t, first.ETag)

		etcd.Restore(snapshot)
		require.Equal(t, first.ETag, a.list(t)[0].ETag)

		a.claimListed(t)
		require.NoError(t, a.write(t, 1))
	})
}

// Two consumers of one process share a store, which cannot tell their checkpoints apart.
func TestClaimOwnership_ReportsSecondOwnerID(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		a, _ := simulatedProcessor(t, etcdsim.New(t, 1), "a", zap.New(core))
		b := &processor{a.Inspected, a.process, a.group, "b"}

		// Renewing and relinquishing are no sign of that, and neither is another ID in another group.
		a.relinquish(t, a.claim(t, a.claim(t, "").ETag))
		a.claimListed(t)
		(&processor{a.Inspected, a.process, tenure.NewGroup("orders", "other"), "c"}).claim(t, "")
		synctest.Wait()
		require.Zero(t, logs.Len())

		b.claimListed(t)
		synctest.Wait()
		reports := logs.FilterMessageSnippet("several owners share a checkpoint store").All()
		require.Len(t, reports, 1)
		require.Equal(t, []any{"a", "b"}, reports[0].ContextMap()["owners"])
	})
}

func TestCheckpointStore_Metrics(t *testing.T) {
	t.Parallel()
	store, closeStore := openCheckpointStore(t.Context())
	defer closeStore()

	_, err := store.ClaimOwnership(t.Context(), harness.Claims(harness.Group(t), "a", harness.Partitions(3)))
	require.NoError(t, err)

	require.Equal(t, 3, testkit.ReadMetrics(t, store.Metrics())["tenure_partitions_owned"])
}

// A program stops while etcd is unreachable. A checkpoint has timed out, and the store still repeats it.
func TestCheckpointStore_CloseReturnsWithinTTL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, link := etcdsim.New(t, 1).Client()
		store, err := etcdstore.NewCheckpointStore(t.Context(), client, &etcdstore.CheckpointStoreOptions{
			LeaseTTL: 4 * time.Second, Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		owned, err := store.ClaimOwnership(t.Context(), harness.Claims(harness.Group(t), "a", harness.Partitions(1)))
		require.NoError(t, err)

		link.Refuse()
		defer time.AfterFunc(time.Hour, link.Heal).Stop() // so that a Close that hangs fails the test
		at := tenure.Checkpoint{Group: owned[0].Group, PartitionID: "0", Position: tenure.At(1)}
		require.ErrorIs(t, store.UpdateCheckpoint(within(t, time.Second), at), tenure.ErrOutcomeUnknown)

		began := time.Now()
		require.Error(t, store.Close(context.Background()))
		require.LessOrEqual(t, time.Since(began), 4*time.Second)
	})
}

// A reader without a claim waits for etcd, and its program closes the store.
func TestCheckpointStore_CloseEndsCheckpointWithoutClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, link := simulatedProcessor(t, etcdsim.New(t, 1), "a", zap.NewNop())
		link.Refuse()
		defer link.Heal()

		written := make(chan error, 1)
		go func() { written <- a.write(t, 1) }()
		synctest.Wait()

		require.Error(t, a.Close(t.Context()))
		require.ErrorIs(t, <-written, tenure.ErrClosed)
	})
}
