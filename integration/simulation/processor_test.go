package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
)

// processors is the workload of programs that make the four calls, as docs/checkpoint-store.md describes. Members may
// share their group. Two of them may handle the same events, so the model of consumers does not apply.
type processors struct {
	g   *group
	all []*processor
}

// feed is a partition of their stream. It gets one event for each Input.Every.
type feed struct {
	p       *partition
	handled map[int64]bool
	readers []*feedReader

	checkpoint tenure.Position // as stored
	storedAt   time.Duration
}

// feedReader is a processor's reader, or a tool. Its offsets have the form NUMBER/INDEX, so they name their writer.
type feedReader struct {
	of    *processor // nil for a tool
	index int
	close context.CancelFunc

	listedAt time.Duration // when the listing of its start was sent
}

func (all *processors) addPartition(p *partition) {
	p.feed = &feed{p: p, handled: make(map[int64]bool)}
}

func (*processors) poison(*partition, *fault, int) {}
func (*processors) isResult(*member, error) bool   { return false }
func (*processors) checkPeriodically()             {}
func (*processors) endInput()                      {}
func (*processors) checkHistory()                  {}

// remaining is 1 until a checkpoint was stored after all faults have worn off.
func (all *processors) remaining(p *partition) (n int, isStuck bool) {
	if p.feed.storedAt > all.g.w.healedAt+time.Minute {
		return 0, false
	}

	return 1, false
}

func (all *processors) recordChanged(p *partition, key, _, after string) {
	f := p.feed
	var writer *processor

	switch {
	case after == "":
		return

	case strings.HasPrefix(key, "ownership/"):
		ownership, _, _ := record.DecodeOwnership([]byte(after))
		p.lastOwner = find(all.g.members, func(m *member) bool { return m.process.id == ownership.OwnerID })

		writer = find(all.all, func(pr *processor) bool { return pr.m == p.lastOwner })
		if writer != nil {
			writer.lostPartitionsStayLost(p)
		}

	case strings.HasPrefix(key, "checkpoint/"):
		before := f.checkpoint
		all.load(p)

		f.processorsMissNothing(f.checkpoint)
		f.checkpointsDoNotGoBack(before, f.checkpoint)

		f.storedAt = all.g.w.now()
		if r := f.writerOf(f.checkpoint); r != nil && r.of != nil {
			writer = r.of
			writer.storedAt[p] = f.storedAt
		}
	}

	for _, pr := range all.all {
		pr.hasRival[p] = pr.hasRival[p] || pr != writer
	}
}

func (all *processors) load(p *partition) {
	stored, _, _ := record.DecodeCheckpoint([]byte(all.g.records["checkpoint/"+p.id]))
	p.feed.checkpoint = stored.Position
}

func (f *feed) interval() time.Duration { return f.p.group.spec.Input.Every.or(2 * time.Second) }
func (f *feed) latest() int64           { return int64(f.p.group.w.now() / f.interval()) }

func (f *feed) firstUnhandled() (n int64) {
	for f.handled[n] {
		n++
	}

	return n
}

// numberOf returns the number of the event at a position, or -1 for the zero position.
func numberOf(at tenure.Position) int64 {
	text, _, _ := strings.Cut(at.Offset(), "/")
	if number, err := strconv.ParseInt(text, 10, 64); err == nil {
		return number
	}

	return at.SequenceNumber()
}

// writerOf returns the reader that has written a position, or nil for a member.
func (f *feed) writerOf(at tenure.Position) *feedReader {
	_, text, _ := strings.Cut(at.Offset(), "/")
	if index, err := strconv.Atoi(text); err == nil {
		return f.readers[index]
	}

	return nil
}

func (f *feed) newReader(of *processor) *feedReader {
	r := &feedReader{of: of, index: len(f.readers)}
	f.readers = append(f.readers, r)

	return r
}

// checkpointAt returns a reader's checkpoint of an event.
func (f *feed) checkpointAt(r *feedReader, number int64) tenure.Checkpoint {
	g := f.p.group
	offset := fmt.Sprint(number, "/", r.index)

	at := tenure.At(number).WithOffset(offset)
	if g.spec.Program.OnlyOffsets && !g.spec.Mixed {
		at = tenure.AtOffset(offset)
	}

	return tenure.Checkpoint{Group: g.id, PartitionID: f.p.id, Position: at}
}

//nolint:ireturn // The interface demands it.
func (all *processors) newRunner(m *member) (runner, error) {
	if all.g.spec.Mixed && m.process.machine%3 == 0 {
		return all.newConsumer(m)
	}

	pr := &processor{
		m: m, w: all.g.w, readers: make(map[*partition]*feedReader), hasRival: make(map[*partition]bool),
		lostAt: make(map[*partition]time.Duration), storedAt: make(map[*partition]time.Duration),
	}
	all.all = append(all.all, pr)

	return pr, nil
}

// newConsumer returns a member. Some of its events are slow, so that its checkpoints list later ones as handled.
func (all *processors) newConsumer(m *member) (*consumer.Consumer, error) {
	g, w := all.g, all.g.w

	fetch := func(_ context.Context, id string, after tenure.Position) (found consumer.Page[*feed], _ error) {
		defer w.lock()()

		f := g.partition(id).feed
		for n := after.SequenceNumber() + 1; n <= f.latest(); n++ {
			found.Events = append(found.Events, consumer.Event[*feed]{Value: f, Position: tenure.At(n)})
		}

		return found, nil
	}

	handle := func(ctx context.Context, e consumer.Event[*feed]) error {
		defer w.lock()()

		n := e.Position.SequenceNumber()
		if n%5 > 0 || !w.wait(ctx.Done(), 5*e.Value.interval()) {
			e.Value.handled[n] = true
		}

		return nil
	}

	m.options.OwnerID = m.process.id
	m.options.StallLimit = 0
	stream := consumer.Poll(consumer.Source{Group: g.id, Partitions: m.list}, pollInterval, fetch)

	return consumer.New(m.process.client, stream, consumer.Each(handle), &consumer.Options{
		Options: m.options, Concurrency: 4,
	})
}

// isAlwaysSlow reports whether a partition's record shows only the slow calls of such a member.
func (p *partition) isAlwaysSlow() bool { return p.feed != nil && p.condition().Count == 0 }

// processor is a consumer with a balancing loop of its own.
type processor struct {
	m     *member
	w     *world
	store *etcdstore.CheckpointStore

	readers map[*partition]*feedReader // that are open
	running sync.WaitGroup             // the readers and their writes

	hasRival map[*partition]bool          // Another client has written a record of the partition.
	lostAt   map[*partition]time.Duration // when a listing has shown another owner, unless it has claimed since
	storedAt map[*partition]time.Duration // its latest checkpoint
	listedAt time.Duration                // when it has last asked for the checkpoints
}

func (*processor) Ready() error                { return nil }
func (*processor) Alive(context.Context) error { return nil }

func (m *member) storeOptions() *etcdstore.CheckpointStoreOptions {
	options := &etcdstore.CheckpointStoreOptions{
		LeaseTTL: m.options.LeaseTTL, Logger: m.options.Logger, Clock: m.process.clock.read,
	}
	if m.program.Bounds {
		options.Generation = func(context.Context, tenure.Group) string { return "2000-01-01T00:00:00Z" }
	}

	return options
}

// Run makes a round every 10 s or so.
func (pr *processor) Run(ctx context.Context) (err error) {
	pr.store, err = etcdstore.NewCheckpointStore(ctx, pr.m.process.client, pr.m.storeOptions())
	if err != nil {
		return err
	}

	unlock := pr.w.lock()
	for ctx.Err() == nil {
		pr.m.hangIfDue()
		pr.round(ctx)
		pr.w.wait(ctx.Done(), 9*time.Second+pr.w.upTo(2*time.Second))
	}

	unlock()
	pr.running.Wait()

	return pr.store.Close(context.WithoutCancel(ctx))
}

// call makes one of the calls of a round, and reports whether it has succeeded.
func (pr *processor) call(ctx context.Context, f func(ctx context.Context) error) bool {
	ctx, cancel := context.WithTimeout(ctx, pr.m.program.Deadline.or(never))
	defer cancel()

	var err error
	pr.w.unlocked(func() { err = f(ctx) })
	pr.callsFailOnlyAtDeadline(ctx, err)

	return err == nil
}

var (
	errNotListed  = errors.New("ListOwnership does not name it as the owner")
	errNotGranted = errors.New("ClaimOwnership omits it")
)

func (pr *processor) round(ctx context.Context) {
	g := pr.m.group

	// 1. List the ownerships.
	var listed, won []tenure.Ownership
	if !pr.call(ctx, func(ctx context.Context) (err error) {
		listed, err = pr.store.ListOwnership(ctx, g.id)
		return err
	}) {
		return
	}

	// 2. Claim the partitions that it owns or wants, and close the readers of all others.
	wanted := pr.choose(listed)
	if !pr.call(ctx, func(ctx context.Context) (err error) {
		won, err = pr.store.ClaimOwnership(ctx, wanted)
		return err
	}) {
		return
	}

	var gained []*partition
	for _, p := range g.partitions {
		switch {
		case !slices.ContainsFunc(won, func(o tenure.Ownership) bool { return o.PartitionID == p.id }):
			pr.closeReader(p, errNotGranted)
		case pr.readers[p] == nil:
			gained = append(gained, p)
		}
	}

	// 3. Start a reader for each partition that it has gained.
	pr.listedAt = pr.w.now()

	var checkpoints []tenure.Checkpoint
	if len(gained) == 0 || !pr.call(ctx, func(ctx context.Context) (err error) {
		checkpoints, err = pr.store.ListCheckpoints(ctx, g.id)
		return err
	}) {
		return
	}

	for _, p := range gained {
		pr.openReader(ctx, p, find(checkpoints, func(c tenure.Checkpoint) bool { return c.PartitionID == p.id }).Position)
	}
}

// choose returns its own partitions, the free ones, and one of an owner that has at least two more.
func (pr *processor) choose(listed []tenure.Ownership) (wanted []tenure.Ownership) {
	g, self := pr.m.group, pr.m.process.id

	var taken []tenure.Ownership
	for _, p := range g.partitions {
		o := find(listed, func(o tenure.Ownership) bool { return o.PartitionID == p.id })
		o.Group = g.id
		o.PartitionID = p.id

		if o.OwnerID != self {
			pr.closeReader(p, errNotListed)
		}

		if o.OwnerID == self || o.OwnerID == "" || time.Since(o.LastModifiedTime) > time.Minute {
			wanted = append(wanted, o)
		} else {
			taken = append(taken, o)
			pr.lostAt[p] = cmp.Or(pr.lostAt[p], pr.w.now())
		}
	}

	for _, o := range taken {
		if count(taken, func(other tenure.Ownership) bool { return other.OwnerID == o.OwnerID }) >= len(wanted)+2 {
			wanted = append(wanted, o)
			break
		}
	}

	for i := range wanted {
		wanted[i].OwnerID = self
		delete(pr.lostAt, g.partition(wanted[i].PartitionID))
	}

	return wanted
}

func (pr *processor) closeReader(p *partition, cause error) {
	if r := pr.readers[p]; r != nil {
		pr.w.tracef("%v closes reader %d of %v: %v", pr.m, r.index, p, cause)
		pr.w.after(tick, func() { pr.readersCloseOnlyForRivals(p, r, cause) })

		r.close()
		delete(pr.readers, p)
	}
}

// openReader starts a reader that checkpoints each event, with up to Concurrency writes in flight.
func (pr *processor) openReader(ctx context.Context, p *partition, at tenure.Position) {
	w, f := pr.w, p.feed
	r := f.newReader(pr)
	r.listedAt = pr.listedAt
	pr.readers[p] = r
	w.tracef("%v opens reader %d of %v after %v", pr.m, r.index, p, at)

	open, cancel := context.WithCancel(ctx)
	r.close = cancel

	pr.running.Go(func() {
		defer w.lock()()

		batch := int64(pr.m.program.concurrency())
		for next := numberOf(at) + 1; !w.wait(open.Done(), time.Duration(batch)*f.interval()); next += batch {
			var writes sync.WaitGroup
			for n := next; n < next+batch; n++ {
				w.result.Calls++
				f.handled[n] = true
				writes.Go(func() { pr.write(ctx, r, f.checkpointAt(r, n)) })
			}

			w.unlocked(writes.Wait)
		}
	})
}

// write is step 4 of a round: after a rejection, it closes the reader. After a timeout, that keeps reading.
func (pr *processor) write(ctx context.Context, r *feedReader, c tenure.Checkpoint) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pr.m.program.Deadline.or(time.Minute))
	defer cancel()

	sentAt := pr.w.now()
	err := pr.store.UpdateCheckpoint(ctx, c)
	defer pr.w.lock()()

	p := pr.m.group.partition(c.PartitionID)
	isRejected := errors.Is(err, tenure.ErrOwnershipLost) || errors.Is(err, tenure.ErrCheckpointConflict)

	switch {
	case err == nil:
		pr.w.after(tick, func() { pr.acknowledgedWritesAreStored(p, sentAt) })
	case !isRejected:
		pr.callsFailOnlyAtDeadline(ctx, err)
	case pr.readers[p] == r:
		pr.closeReader(p, err)
	}
}

// rewind moves a checkpoint back while the group is running: a tool claims the partition, writes, and closes its store.
// The processors may undo that, but must go on.
func (w *world) rewind(s step) {
	p := w.partitionOf(s)
	if p.feed == nil || p.group.spec.Mixed {
		return
	}

	to := p.feed.checkpointAt(p.feed.newReader(nil), -1)

	w.operate(func(ctx context.Context) error {
		options := &etcdstore.CheckpointStoreOptions{Logger: zap.NewNop(), Clock: w.now}
		store, err := etcdstore.NewCheckpointStore(ctx, w.client, options)
		if err != nil {
			return err
		}

		listed, listing := store.ListOwnership(ctx, to.Group)
		etag := find(listed, func(o tenure.Ownership) bool { return o.PartitionID == p.id }).ETag
		_, claiming := store.ClaimOwnership(ctx, []tenure.Ownership{
			{Group: to.Group, PartitionID: p.id, OwnerID: operatorID, ETag: etag},
		})

		return errors.Join(listing, claiming, store.UpdateCheckpoint(ctx, to), store.Close(ctx))
	})
}
