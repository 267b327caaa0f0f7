package etcdstore_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// Three processes claim, list and write one partition in a random order, and leave old readers open. Meanwhile, an
// operator resets the checkpoint, recreates the hub and restores etcd. The rules of [world] hold after each step.
//
// The seeds are fixed, and "make soak" plays more of them. Some rules are put to the test by only one history in
// hundreds, so each also needs a scenario in fence_floor_test.go or fence_reset_test.go.
func TestArbiter_RandomHistories(t *testing.T) {
	t.Parallel()

	const historiesPerTrial = 50
	for i := range historiesPerTrial * testkit.SoakTrials(t, testkit.Trials(t, 6)) {
		seed := uint64(i)
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, seed)

			// Every third history has no resets, restores, new hubs or rewinds, so that rule 4 applies throughout.
			disrupts := seed%3 != 0
			for range 60 {
				w.step(disrupts)
			}

			w.requireProgress()
		})
	}
}

// world plays a random history of one partition. It is the model: it knows what the store cannot, namely which reader
// writes each checkpoint, and where and when that reader started. It checks these rules:
//
//  1. A process never writes while another one owns the partition.
//  2. A leftover reader never writes below what another process has left, within one hub and since the latest reset or
//     restore. Two things excuse it: a new reader of its process has started below that too, or the owner has listed
//     the checkpoints after a rejection, and then writes as if it had replaced the reader (see looksRestarted).
//     The rule is for former owners (see excuseNewcomer).
//  3. After a reset or a new hub, the reader that wrote a process's latest checkpoint does not make the next reader
//     skip events, unless the process has had a rejection since, or a new reader has caught up with it.
//  4. The owner's latest reader is rejected only if it has started below the listed checkpoint, or after the checkpoint
//     has moved back, a reset, a restore or a new hub.
//  5. Whatever has happened, an owner that reopens the partition after a rejection makes progress, wherever the new
//     reader starts.
type world struct {
	*testing.T

	ctx     context.Context
	random  *rand.Rand
	etcd    *etcdsim.Etcd
	tool    *etcdstore.Store // the operator's, through which the model also reads the records
	history *clientv3.Client // reads records at earlier revisions
	group   tenure.Group
	log     []string // printed if the history fails

	processes []*process
	hub       string
	epoch     int  // counts the resets and the new hubs
	wentBack  bool // a process has written below its own checkpoint, which it may, and which looks like a reset

	snapshot   *etcdsim.Snapshot
	isRestored bool

	handover map[*process]tenure.Position // what another process has left for each one
}

// process is a program with its store.
type process struct {
	etcdstore.Inspected

	name    string
	wrap    func(*etcdstore.Store, sdkstore.Options) etcdstore.Inspected
	options sdkstore.Options
	store   *etcdstore.Store // below the checkpoint store
	readers []*openReader    // the last one is the latest

	hasClaimed bool // since the store started

	// For rule 2, since the process's latest checkpoint that was stored:
	rejected []int64 // the checkpoints that were rejected
	listedAt []int   // for each listing that followed one of them, how many there were

	// For rule 3:
	lastWriter *openReader // since the store started
	suspect    *openReader // what lastWriter was when the epoch began, unless its hub was already gone
	excusedIn  int         // the latest epoch in which the rule no longer applies
}

// openReader is a reader that the program has not closed.
type openReader struct {
	hub   string
	epoch int   // in which it started
	at    int64 // the last event that it has handled
	known int64 // where it started, or its last checkpoint that was stored

	isCurrent    bool // no other reader has written or started since
	startedBelow bool // it has started before the listed checkpoint, and no other process has written since
}

func newWorld(t *testing.T, seed uint64) *world {
	t.Helper()
	w := &world{
		T:        t,
		ctx:      t.Context(),
		random:   rand.New(rand.NewPCG(seed, 0)),
		etcd:     etcdsim.New(t, 1),
		group:    harness.Group(t),
		hub:      "hub 0",
		handover: make(map[*process]tenure.Position),
	}
	w.tool = w.openStore()
	w.history, _ = w.etcd.Client()

	// A Go program with the library, a child process of the gateway, and a program with the gateway as its sidecar.
	for _, p := range []*process{
		{name: "library", wrap: etcdstore.On},
		{name: "child", wrap: etcdstore.OnAsGateway},
		{name: "sidecar", wrap: etcdstore.OnAsGateway, options: sdkstore.Options{UnknownReaders: true}},
	} {
		p.options.Generation = func(context.Context, tenure.Group) string { return w.hub }
		w.start(p)
		w.processes = append(w.processes, p)
	}

	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("seed %d:\n%s", seed, strings.Join(w.log, "\n"))
		}
	})

	return w
}

func (w *world) openStore() *etcdstore.Store {
	client, _ := w.etcd.Client()
	store, err := etcdstore.New(w.ctx, client, &etcdstore.Options{Logger: zap.NewNop(), Clock: testkit.Clock()})
	require.NoError(w, err)
	w.Cleanup(func() { require.NoError(w, store.Close(w.ctx)) })

	return store
}

// start gives a process a new store, which knows nothing of its past.
func (w *world) start(p *process) {
	p.store = w.openStore()
	p.Inspected = p.wrap(p.store, p.options)

	p.lastWriter = nil
	p.suspect = nil
	p.hasClaimed = false
}

func (w *world) notef(format string, values ...any) {
	w.log = append(w.log, fmt.Sprintf(format, values...))
}

// step lets a random process, or the operator, do one thing. If its condition is false, a later case is chosen.
func (w *world) step(disrupts bool) {
	p := w.processes[w.random.IntN(len(w.processes))]

	switch n := w.random.IntN(100); {
	case n < 3 && disrupts:
		w.claim(p)
		w.openReaderBelow(p, w.random.Int64N(20)-1)

	case n < 12:
		w.claim(p)
		w.openReader(p)

	case n < 20 && w.owner().OwnerID == p.name:
		w.claim(p)

	case n < 23:
		w.relinquish(p)

	case n < 26:
		w.release(p)

	case n < 34:
		w.notef("%s lists for another purpose", p.name)
		w.list(p)

	case n < 37 && w.owner().OwnerID == "":
		w.notef("%s reads without a claim", p.name)
		w.openReader(p)

	case n < 39 && p.options.UnknownReaders:
		w.restartSidecar(p)

	case n < 42 && disrupts:
		w.reset(tenure.At(w.random.Int64N(30)).WithGeneration(w.hub))

	case n < 44 && disrupts:
		w.recreateHub()

	case n < 46 && disrupts:
		w.takeSnapshot()

	case n < 49 && w.snapshot != nil:
		w.restore()

	case len(p.readers) > 0:
		w.advanceAnyReader(p)
	}
}

// owner returns the partition's ownership, or zero.
func (w *world) owner() tenure.Ownership {
	listed, err := w.tool.ListOwnership(w.ctx, w.group)
	require.NoError(w, err)
	if len(listed) == 0 {
		return tenure.Ownership{}
	}

	return listed[0]
}

// ownerAtLatestCheckpoint returns the owner ID at the revision that has stored the checkpoint, or "". A read before the
// write would not do: after a restore, an audit may delete an orphaned record in between.
func (w *world) ownerAtLatestCheckpoint() string {
	ownershipKey, checkpointKey := w.tool.Session().Keys.Partition(w.group, "0")

	checkpoint, err := w.history.Get(w.ctx, checkpointKey)
	require.NoError(w, err)
	require.Len(w, checkpoint.Kvs, 1)

	ownership, err := w.history.Get(w.ctx, ownershipKey, clientv3.WithRev(checkpoint.Kvs[0].ModRevision))
	require.NoError(w, err)
	if len(ownership.Kvs) == 0 {
		return ""
	}

	var owner struct {
		ID string `json:"owner_id"`
	}
	require.NoError(w, json.Unmarshal(ownership.Kvs[0].Value, &owner))

	return owner.ID
}

// stored returns the partition's checkpoint, or zero.
func (w *world) stored() tenure.Position {
	listed, err := w.tool.ListCheckpoints(w.ctx, w.group)
	require.NoError(w, err)
	if len(listed) == 0 {
		return tenure.Position{}
	}

	return listed[0].Position
}

// next returns the first event of the current hub that a new reader would get.
func (w *world) next() int64 {
	if at := w.stored(); at.Generation() == w.hub {
		return at.SequenceNumber() + 1
	}

	return 0
}

// claim claims, renews or steals the partition with its current ETag.
func (w *world) claim(p *process) {
	w.notef("%s claims", p.name)

	try := func() bool {
		won, err := p.ClaimOwnership(w.ctx, []tenure.Ownership{
			{Group: w.group, PartitionID: "0", OwnerID: p.name, ETag: w.owner().ETag},
		})
		require.NoError(w, err)

		return len(won) == 1
	}

	// The first claim after a restore may expect a record that the restore has removed, and cost a round.
	require.True(w, try() || (w.isRestored && try()), "the claim is lost")

	w.excuseNewcomer(p)
	p.hasClaimed = true
}

// relinquish leaves a record without an owner, if the process owns the partition.
func (w *world) relinquish(p *process) {
	w.notef("%s relinquishes", p.name)

	owned := p.Owned()
	for i := range owned {
		owned[i].OwnerID = ""
	}

	_, err := p.ClaimOwnership(w.ctx, owned)
	require.NoError(w, err)
}

// release deletes the record, if the process owns the partition.
func (w *world) release(p *process) {
	w.notef("%s releases", p.name)

	_, err := p.Release(w.ctx, p.Owned()...)
	require.NoError(w, err)
}

// restartSidecar replaces the store of a process whose readers stay open.
func (w *world) restartSidecar(p *process) {
	w.notef("%s restarts under its readers", p.name)
	require.NoError(w, p.store.Close(w.ctx))
	w.start(p)

	// The new store cannot tell them from leftover ones, so rule 4 no longer protects them.
	for _, r := range p.readers {
		r.isCurrent = false
	}
}

func (w *world) recreateHub() {
	w.beginEpoch()
	w.hub = fmt.Sprint("hub ", w.epoch)
	w.notef("the hub is recreated")
}

func (w *world) takeSnapshot() {
	w.notef("an operator takes a snapshot")
	w.snapshot = new(w.etcd.Snapshot())
}

// restore restores etcd from the snapshot. The processes keep running.
func (w *world) restore() {
	w.notef("etcd is restored")
	w.etcd.Restore(*w.snapshot)
	w.isRestored = true

	// The checkpoint moves back, but unlike after a reset, a reader that continues has handled the events in between.
	w.wentBack = true
	clear(w.handover)

	for _, p := range w.processes {
		if p.suspect != nil && p.suspect.hub == w.hub {
			p.suspect = nil
		}
	}
}

// list lists the checkpoints, and returns the event after which a reader starts.
func (w *world) list(p *process) int64 {
	listed, err := p.ListCheckpoints(w.ctx, w.group)
	require.NoError(w, err)

	// Several listings after the same rejection count as one.
	if n := len(p.rejected); n > 0 && !slices.Contains(p.listedAt, n) {
		p.listedAt = append(p.listedAt, n)
	}

	w.excuseNewcomer(p)

	if len(listed) == 0 {
		return -1
	}

	return listed[0].Position.SequenceNumber()
}

// openReader opens a reader, and leaves the previous one open.
func (w *world) openReader(p *process) *openReader {
	start := w.list(p)
	require.Equal(w, w.next()-1, start)
	w.notef("%s opens a reader after %d", p.name, start)

	w.supersede(nil)
	r := &openReader{hub: w.hub, epoch: w.epoch, at: start, known: start, isCurrent: true}
	p.readers = append(p.readers[max(len(p.readers)-1, 0):], r)

	return r
}

// openReaderBelow opens a reader that starts after an earlier event than the listed one, if there is such an event. The
// Go SDK does that if the hub refuses the stored offset.
func (w *world) openReaderBelow(p *process, start int64) *openReader {
	r := w.openReader(p)
	if start < r.at {
		w.notef("it starts after %d instead", start)
		r.at = start
		r.known = start
		r.startedBelow = true
	}

	return r
}

// excuseNewcomer exempts a process that has never owned the partition from rule 2, when it lists or claims. It may then
// set any position, even from a reader without a claim. A sidecar does not know what its process has owned.
func (w *world) excuseNewcomer(p *process) {
	if !p.hasClaimed && !p.options.UnknownReaders {
		delete(w.handover, p)
	}
}

// looksRestarted reports whether a checkpoint follows a rejection and a listing, and either is not past a checkpoint
// that was rejected before that listing, or this has happened five times.
func (p *process) looksRestarted(at int64) bool {
	if len(p.listedAt) == 0 {
		return false
	}

	beforeListing := p.rejected[:p.listedAt[len(p.listedAt)-1]]

	return at <= slices.Max(beforeListing) || len(p.listedAt) >= 5
}

// supersede notes that all readers but one have been overtaken.
func (w *world) supersede(by *openReader) {
	for _, p := range w.processes {
		for _, r := range p.readers {
			r.isCurrent = r.isCurrent && r == by
		}
	}
}

// isUndisturbed reports whether the checkpoint has only moved forward, within one hub.
func (w *world) isUndisturbed() bool { return w.epoch == 0 && !w.wentBack }

// beginEpoch notes a reset or a new hub. From here on, rule 3 applies to the reader that last wrote for each process.
func (w *world) beginEpoch() {
	w.epoch++
	for _, p := range w.processes {
		p.suspect = nil
		if p.lastWriter != nil && p.lastWriter.hub == w.hub {
			p.suspect = p.lastWriter
		}
	}
}

func (w *world) reset(to tenure.Position) {
	w.notef("an operator resets it to %d", to.SequenceNumber())
	require.NoError(w, w.tool.SetCheckpoint(w.ctx, tenure.Checkpoint{Group: w.group, PartitionID: "0", Position: to}))

	w.beginEpoch()
	clear(w.handover)
}

// advanceAnyReader lets one of a process's readers, which may be a leftover one, write a checkpoint.
func (w *world) advanceAnyReader(p *process) {
	r := p.readers[w.random.IntN(len(p.readers))]
	isRejected := !w.checkpoint(p, r, 1+w.random.Int64N(4))

	// The program closes a rejected reader, but in one case of three it ignores the rejection.
	if isRejected && w.random.IntN(3) > 0 {
		p.readers = slices.DeleteFunc(p.readers, func(other *openReader) bool { return other == r })
	}
}

// checkpoint lets a reader handle some events and write a checkpoint, and reports whether the store accepts it.
func (w *world) checkpoint(p *process, r *openReader, events int64) bool {
	owner := w.owner().OwnerID
	nextBefore := w.next()

	r.at += events
	err := p.UpdateCheckpoint(w.ctx, tenure.Checkpoint{Group: w.group, PartitionID: "0", Position: tenure.At(r.at)})
	w.notef("%s writes %d of %s, from a reader of epoch %d in epoch %d: %v", p.name, r.at, r.hub, r.epoch, w.epoch, err)

	if err != nil {
		w.requireJustifiedRejection(p, r, owner, err)
		p.excusedIn = w.epoch
		p.rejected = append(p.rejected, r.at)

		return false
	}

	owner = w.ownerAtLatestCheckpoint()
	require.Contains(w, []string{"", p.name}, owner, "rule 1")
	w.requireNoRewind(p, r, owner)
	w.requireNoSkip(p, r, nextBefore)
	w.noteStored(p, r, nextBefore)

	return true
}

// requireJustifiedRejection checks rule 4 for a rejected checkpoint.
func (w *world) requireJustifiedRejection(p *process, r *openReader, owner string, err error) {
	require.True(w, errors.Is(err, tenure.ErrOwnershipLost) || errors.Is(err, tenure.ErrCheckpointConflict), err)

	isOwnersLatest := owner == p.name && r.isCurrent
	hasExcuse := r.startedBelow || !w.isUndisturbed()
	require.False(w, isOwnersLatest && !hasExcuse, "rule 4")
}

// requireNoRewind checks rule 2 for a stored checkpoint.
func (w *world) requireNoRewind(p *process, r *openReader, owner string) {
	left := w.handover[p]
	isInSameHub := !left.IsZero() && left.Generation() == w.stored().Generation()
	if !isInSameHub || r.at >= left.SequenceNumber() {
		return
	}

	require.True(w, r.startedBelow || (owner == p.name && p.looksRestarted(r.at)), "rule 2")

	// The rewind is excused, and nothing is left to protect.
	delete(w.handover, p)
}

// requireNoSkip checks rule 3 for a stored checkpoint. nextBefore is where a new reader would have started before it.
func (w *world) requireNoSkip(p *process, r *openReader, nextBefore int64) {
	jumps := w.next() > nextBefore+1

	// The reader has not handled the events in between if it is in another hub, or was already past the first of them.
	leavesGap := r.hub != w.hub || r.known >= nextBefore

	isSuspect := r == p.suspect && p.excusedIn < w.epoch
	require.False(w, isSuspect && jumps && leavesGap, "rule 3")
}

// noteStored updates the model after a checkpoint was stored.
func (w *world) noteStored(p *process, r *openReader, nextBefore int64) {
	stored := w.stored()

	// Rule 2 now protects this checkpoint from the readers of all other processes.
	for _, other := range w.processes {
		if other == p {
			continue
		}

		w.handover[other] = stored
		for _, leftover := range other.readers {
			leftover.startedBelow = false
		}
	}

	// Rule 3 ends when a reader has caught up with the suspect.
	if p.suspect != nil && stored.Generation() == w.hub && r.at >= p.suspect.known {
		p.excusedIn = w.epoch
	}

	// Rule 4 ends when the checkpoint moves back, and no longer protects the other readers.
	w.wentBack = w.wentBack || w.next() < nextBefore
	w.supersede(r)

	r.known = r.at
	p.lastWriter = r
	p.rejected = nil
	p.listedAt = nil
}

// requireProgress checks rule 5.
func (w *world) requireProgress() {
	p := w.processes[w.random.IntN(len(w.processes))]
	w.claim(p)

	// One rejection may be for a reset that the store has not seen yet, and one for a ceiling. Others are for a floor.
	rejections := 0
	policies := []struct {
		start         func() int64 // of each new reader
		maxRejections int
	}{
		{func() int64 { return math.MaxInt64 }, 2},     // at the listed checkpoint
		{func() int64 { return -1 }, 3},                // at the earliest event
		{func() int64 { return int64(rejections) }, 7}, // one event later than the previous reader
	}
	policy := policies[w.random.IntN(len(policies))]

	// The owner opens a new reader after each rejection.
	r := w.openReaderBelow(p, policy.start())
	for range 40 {
		if !w.checkpoint(p, r, 3) {
			rejections++
			r = w.openReaderBelow(p, policy.start())
		}
	}

	require.LessOrEqual(w, rejections, policy.maxRejections, "rule 5")
	require.Equal(w, r.at+1, w.next(), "rule 5")
}
