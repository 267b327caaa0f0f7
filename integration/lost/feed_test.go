package lost

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
)

const (
	partitions = 6

	// eventEvery is the time between two events of a partition.
	eventEvery = 2 * time.Second

	// maxRepeats is the number of a partition's events that two outages may repeat. Starting over repeats more.
	maxRepeats = 15
)

// feed is a stream that keeps getting events, and the record of their handling.
type feed struct {
	*site
	*consumertest.Stream[string] // Each value is the ID of its partition.

	from          consumer.Start
	boundsDelay   time.Duration
	stopProducing context.CancelFunc

	mu      sync.Mutex
	length  int64                    // of each partition
	handled map[string]map[int64]int // how often, by partition and sequence number
}

// newFeed starts processes with join, and lets them handle events for a minute.
func newFeed(s *site, from consumer.Start, join func(*feed, string), names ...string) *feed {
	f := &feed{
		site: s, Stream: consumertest.NewStream[string](s.group, partitions), from: from,
		handled: make(map[string]map[int64]int),
	}
	for _, id := range ids(partitions) {
		f.handled[id] = make(map[int64]int)
	}

	for _, name := range names {
		join(f, name)
	}

	elapse(15 * time.Second)

	ctx, cancel := context.WithCancel(s.t.Context())
	f.stopProducing = cancel

	var producer sync.WaitGroup
	producer.Go(func() { f.produce(ctx) })
	s.t.Cleanup(producer.Wait)

	elapse(time.Minute + eventEvery/4)

	return f
}

// newConsumers starts the consumers a, b and c.
func newConsumers(s *site, from consumer.Start) *feed {
	return newFeed(s, from, (*feed).join, "a", "b", "c")
}

// newProcessors starts the Processors a, b and c.
func newProcessors(s *site) *feed {
	return newFeed(s, consumer.StartAtLatest, (*feed).joinProcessor, "a", "b", "c")
}

// sleep reports whether d has passed before ctx was canceled.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

func (f *feed) produce(ctx context.Context) {
	for sleep(ctx, eventEvery) {
		f.mu.Lock()
		for _, id := range ids(partitions) {
			f.Append(id, id)
		}

		f.length++
		f.mu.Unlock()
	}
}

func (f *feed) Source() consumer.Source {
	source := f.Stream.Source()
	source.Start = func(string) consumer.Start { return f.from }

	bounds := source.Bounds
	source.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
		if f.boundsDelay > 0 {
			sleep(ctx, f.boundsDelay)
		}

		return bounds(ctx, id)
	}

	return source
}

func (f *feed) count() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.length
}

func (f *feed) handle(id string, number int64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.handled[id][number]++
}

func (f *feed) timesHandled(id string, number int64) int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.handled[id][number]
}

// join starts a consumer.
func (f *feed) join(name string) {
	handler := consumer.Each(func(_ context.Context, e consumer.Event[string]) error {
		f.handle(e.Value, e.Position.SequenceNumber())
		return nil
	})

	f.start(name, func(client *clientv3.Client) (program, error) {
		return consumer.New(client, f, handler, &consumer.Options{Options: f.options(name)})
	})
}

// outcome lists the partitions that have repeated many events, have passed over some, or stand still.
type outcome struct{ startedOver, skipped, stopped []string }

// outcome lets the fleet recover, and reports what it has done.
func (f *feed) outcome() (o outcome) {
	elapse(settle)

	f.mu.Lock()
	defer f.mu.Unlock()

	for _, id := range ids(partitions) {
		next, repeats := int64(0), 0
		for number, times := range f.handled[id] {
			next = max(next, number+1)
			repeats += times - 1
		}

		if repeats > maxRepeats {
			o.startedOver = append(o.startedOver, id)
		}

		if int(next) > len(f.handled[id]) {
			o.skipped = append(o.skipped, id)
		}

		if next < f.length-1 {
			o.stopped = append(o.stopped, id)
		}
	}

	return o
}

// requireContinues requires that all partitions continue where they were, except those that the loss leaves paused.
func (f *feed) requireContinues(paused ...string) {
	f.t.Helper()

	require.Equal(f.t, outcome{stopped: paused}, f.outcome())
	require.Equal(f.t, paused, f.pausedByLoss())
}

// processor is a loop on the four calls. Like those of the SDKs, it starts at the latest event by default, and keeps
// its readers while etcd is down. It takes unowned partitions, up to a fixed share.
type processor struct {
	feed   *feed
	name   string
	client *clientv3.Client
	store  *etcdstore.CheckpointStore

	readers map[string]*reader
	running sync.WaitGroup
}

type reader struct {
	ctx   context.Context
	close context.CancelFunc
}

func (f *feed) joinProcessor(name string) {
	f.start(name, func(client *clientv3.Client) (program, error) {
		return &processor{feed: f, name: name, client: client, readers: make(map[string]*reader)}, nil
	})
}

func (s *site) storeOptions() *etcdstore.CheckpointStoreOptions {
	return &etcdstore.CheckpointStoreOptions{Logger: s.log, Clock: testkit.Clock()}
}

func (p *processor) Run(ctx context.Context) (err error) {
	p.store, err = etcdstore.NewCheckpointStore(ctx, p.client, p.feed.storeOptions())
	if err != nil {
		return err
	}

	p.round(ctx)
	for sleep(ctx, 3*time.Second) {
		p.round(ctx)
	}

	p.running.Wait()

	return p.store.Close(ctx)
}

func (p *processor) round(ctx context.Context) {
	listed, err := p.store.ListOwnership(ctx, p.feed.group)
	if err != nil {
		return
	}

	won, err := p.store.ClaimOwnership(ctx, p.choose(listed))
	if err != nil {
		return
	}

	for id, r := range p.readers {
		isWon := slices.ContainsFunc(won, func(o tenure.Ownership) bool { return o.PartitionID == id })
		if !isWon || r.ctx.Err() != nil {
			r.close()
			delete(p.readers, id)
		}
	}

	for _, o := range won {
		if p.readers[o.PartitionID] == nil {
			p.open(ctx, o.PartitionID)
		}
	}
}

// choose returns its own partitions, and unowned ones. Each processor begins its search elsewhere.
func (p *processor) choose(listed []tenure.Ownership) (wanted []tenure.Ownership) {
	const share = partitions / 3

	isOwned := make(map[string]bool)
	for _, o := range listed {
		isOwned[o.PartitionID] = o.OwnerID != ""
		if o.OwnerID == p.name {
			wanted = append(wanted, o)
		}
	}

	for i := range partitions {
		id := strconv.Itoa((i + int(p.name[0])*share) % partitions)
		if !isOwned[id] && len(wanted) < share {
			wanted = append(wanted, tenure.Ownership{Group: p.feed.group, PartitionID: id, OwnerID: p.name})
		}
	}

	return wanted
}

func (p *processor) open(ctx context.Context, id string) {
	f := p.feed

	checkpoints, err := p.store.ListCheckpoints(ctx, f.group)
	if err != nil {
		return
	}

	next := f.count()
	for _, c := range checkpoints {
		if c.PartitionID == id {
			next = c.Position.SequenceNumber() + 1
		}
	}

	reading, cancel := context.WithCancel(ctx)
	p.readers[id] = &reader{ctx: reading, close: cancel}

	p.running.Go(func() {
		defer cancel()

		for sleep(reading, eventEvery/2) {
			for ; next < f.count(); next++ {
				f.handle(id, next)

				c := tenure.Checkpoint{Group: f.group, PartitionID: id, Position: tenure.At(next)}
				if p.store.UpdateCheckpoint(reading, c) != nil {
					return
				}
			}
		}
	})
}
