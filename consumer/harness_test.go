package consumer_test

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// The value of an event is its index in the partition.
type (
	event   = consumer.Event[int64]
	page    = consumer.Page[int64]
	handler = consumer.Handler[int64]
	options = consumer.Options
)

var (
	group     = tenure.NewGroup("orders", "billing")
	errBroken = errors.New("broken")
)

// world is a simulated etcd in virtual time, and what the handlers of a test have done.
type world struct {
	*etcdsim.Etcd

	t      *testing.T
	ctx    context.Context
	clock  func() time.Duration // by which the next process judges trust
	random *rand.Rand
	logger *zap.Logger
	logs   *observer.ObservedLogs
	dial   []func(*clientv3.Config)
	count  int // of the processes

	mu   sync.Mutex
	done []int64
}

// simulate runs a test in parallel to others.
func simulate(t *testing.T, test func(t *testing.T, w *world)) {
	t.Helper()
	t.Parallel()
	simulateAlone(t, test)
}

// simulateAlone runs a test while no other one is running.
func simulateAlone(t *testing.T, test func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		began, seed := time.Now(), rand.Uint64()
		core, logs := observer.New(zap.InfoLevel)
		t.Cleanup(func() {
			if t.Failed() {
				t.Log("seed", seed)
				for _, line := range logs.All()[max(0, logs.Len()-30):] {
					t.Log(line.Time.Sub(began), line.Message, line.ContextMap())
				}
			}
		})
		test(t, &world{
			Etcd: etcdsim.New(t, seed), t: t, ctx: context.Background(), random: rand.New(rand.NewPCG(seed, 1)),
			logger: zap.New(core), logs: logs, clock: testkit.Clock(),
		})
	})
}

// subtest is simulate for one case of a table.
func subtest(t *testing.T, name string, test func(t *testing.T, w *world)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { simulate(t, test) })
}

// pass lets virtual time pass.
func pass(d time.Duration) { <-time.After(d) }

// await waits until a condition holds, and returns how long that took.
func (w *world) await(what string, holds func() bool) time.Duration {
	w.t.Helper()
	began := time.Now()
	for step := 10 * time.Millisecond; !holds(); step = max(step, time.Since(began)/100) {
		require.Less(w.t, time.Since(began), time.Hour, what)
		pass(step)
	}
	return time.Since(began)
}

// process is a running consumer.
type process struct {
	*consumer.Consumer

	link   *etcdsim.Link
	cancel context.CancelFunc
	ended  chan struct{}
	err    error
}

func (w *world) start(s consumer.Stream[int64], h handler, o options) *process {
	w.t.Helper()
	w.count++
	o.OwnerID, o.Logger = "p"+strconv.Itoa(w.count), w.logger
	o.Driver = o.Driver.Copy()
	o.Driver.Lock = new(identity.Lock)
	o.Driver.Clock = w.clock
	client, link := w.Client(w.dial...)
	c, err := consumer.New(client, s, h, &o)
	require.NoError(w.t, err)
	ctx, cancel := context.WithCancel(w.ctx)
	p := &process{Consumer: c, link: link, cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(p.ended)
		p.err = c.Run(ctx)
	}()
	w.t.Cleanup(func() { _ = p.stop() })
	return p
}

// stop returns the result of Run.
func (p *process) stop() error {
	p.cancel()
	<-p.ended
	return p.err
}

// crash cuts the process off from etcd.
func (p *process) crash() {
	p.link.Cut(etcdsim.ToServer)
	_ = p.stop() // It cannot leave.
}

// counter returns the value of the process's counter that has a label value.
func (p *process) counter(t *testing.T, name, label string) (sum float64) {
	t.Helper()
	registry := prometheus.NewRegistry()
	require.NoError(t, registry.Register(p.Metrics()))
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			for _, pair := range metric.GetLabel() {
				if family.GetName() == name && pair.GetValue() == label {
					sum += metric.GetCounter().GetValue()
				}
			}
		}
	}
	return sum
}

// gauge returns the sum of a gauge of the process.
func (p *process) gauge(t *testing.T, name string) (sum float64) {
	t.Helper()
	registry := prometheus.NewRegistry()
	require.NoError(t, registry.Register(p.Metrics()))
	families, err := registry.Gather()
	require.NoError(t, err)

	for _, family := range families {
		for _, metric := range family.GetMetric() {
			if family.GetName() == name {
				sum += metric.GetGauge().GetValue()
			}
		}
	}
	return sum
}

// record is a function for Batch.
func (w *world) record(_ context.Context, events []event) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range events {
		w.done = append(w.done, e.Value)
	}
	return nil
}

// each returns a handler that records the events for which work returns nil. work may be nil.
func (w *world) each(work func(n int64) error) handler {
	return consumer.Each(func(ctx context.Context, e event) error {
		if work != nil {
			if err := work(e.Value); err != nil {
				return err
			}
		}
		return w.record(ctx, []event{e})
	})
}

func takes(d time.Duration) func(int64) error {
	return func(int64) error {
		pass(d)
		return nil
	}
}

func failsAt(err error, bad ...int64) func(int64) error {
	return func(n int64) error {
		if slices.Contains(bad, n) {
			return err
		}
		return nil
	}
}

func alwaysFails(int64) error { return errBroken }

func (w *world) handled() []int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.done)
}

func (w *world) awaitHandled(events int) time.Duration {
	w.t.Helper()
	return w.await(strconv.Itoa(events)+" events are handled", func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.done) >= events
	})
}

func upTo(count int64, but ...int64) (all []int64) {
	for n := range count {
		if !slices.Contains(but, n) {
			all = append(all, n)
		}
	}
	return all
}

func (w *world) logged(message string) []observer.LoggedEntry {
	return w.logs.FilterMessageSnippet(message).All()
}

// stored is the record of a checkpoint.
type stored struct {
	SequenceNumber int64 `json:"sequence_number"` // -1 if there is none
	Offset         any
	Stream         string
	Ahead          string
	Ledger         string
	Retries        string
	Skips          int
	Reset          bool
}

func keyOf(kind, name string) string { return "/tenure/v1/" + group.String() + "/" + kind + "/" + name }

func (w *world) checkpointOf(partition string) stored {
	c := stored{SequenceNumber: -1}
	if value := w.Value(keyOf("checkpoint", partition)); value != nil {
		if err := json.Unmarshal(value, &c); err != nil {
			w.t.Error(err)
		}
	}
	return c
}

func (w *world) checkpoint() stored { return w.checkpointOf("0") }

func (c stored) handledAhead() []seqset.Range {
	runs, _, _ := seqset.Decode(c.Ahead, &c.SequenceNumber)
	return runs
}

// operator returns the group's records, as the command sees them.
func (w *world) operator() *groups.Store {
	w.t.Helper()
	client, _ := w.Client()
	records, err := groups.Open(client, "", zap.NewNop())
	require.NoError(w.t, err)
	w.t.Cleanup(func() { records.Close() })
	return records
}

func (w *world) snapshot(records *groups.Store) *groups.Snapshot {
	w.t.Helper()
	mirror, err := admin.Watch(w.ctx, records, group, &admin.WatchOptions{Checkpoints: true})
	require.NoError(w.t, err)
	defer mirror.Close()
	return mirror.Snapshot()
}

// store replaces the checkpoint of partition 0, as "tenure checkpoint import --force" does.
func (w *world) store(c tenure.Checkpoint) {
	w.t.Helper()
	c.Group = group
	c.PartitionID = "0"

	w.edit(func(*groups.Snapshot, edit.Request) (tenure.Checkpoint, error) { return c, nil })
}

// rewrite stores a checkpoint that has nothing but a position and a list.
func (w *world) rewrite(sequenceNumber int64, handled ...seqset.Range) {
	w.t.Helper()
	w.store(withList(tenure.At(sequenceNumber), handled...))
}

func withList(at tenure.Position, handled ...seqset.Range) tenure.Checkpoint {
	c := tenure.Checkpoint{Position: at}
	c.State.Ahead = seqset.Encode(at.SequenceNumber(), 0, handled)
	return c
}

// reset is "tenure checkpoint reset --force".
func (w *world) reset(to tenure.Position) {
	w.t.Helper()
	w.edit(func(since *groups.Snapshot, r edit.Request) (tenure.Checkpoint, error) {
		return edit.Reset(since, r, to, false)
	})
}

// skip is "tenure event skip --force".
func (w *world) skip(number int64) {
	w.t.Helper()
	records := w.operator()
	since := w.snapshot(records)

	c, skipped, err := edit.Skip(since, edit.NewRequest("0", "operator"), number)
	require.NoError(w.t, err)

	options := &groups.RewriteOptions{TakeAway: true, Ops: []clientv3.Op{records.PutSkipped(skipped)}}
	require.NoError(w.t, records.RewriteCheckpoints(w.ctx, since, []tenure.Checkpoint{c}, options))
}

// report returns the failure record of partition 0, or the zero value.
func (w *world) report() (f groups.Failure) {
	if value := w.Value(keyOf("report/failure", "0")); value != nil {
		require.NoError(w.t, json.Unmarshal(value, &f))
	}

	return f
}

// requireBlamed checks which event the partition names, and with which error.
func (w *world) requireBlamed(number int64, text string) {
	w.t.Helper()
	require.Equal(w.t, &number, w.report().SequenceNumber)
	require.Contains(w.t, w.report().Error, text)
}

// truncate is "tenure checkpoint truncate".
func (w *world) truncate(last int64) {
	w.t.Helper()
	w.edit(func(since *groups.Snapshot, r edit.Request) (tenure.Checkpoint, error) {
		return edit.Truncate(since, r, last)
	})
}

func (w *world) edit(change func(*groups.Snapshot, edit.Request) (tenure.Checkpoint, error)) {
	w.t.Helper()
	records := w.operator()
	since := w.snapshot(records)

	c, err := change(since, edit.NewRequest("0", "operator"))
	require.NoError(w.t, err)

	options := &groups.RewriteOptions{TakeAway: true}
	require.NoError(w.t, records.RewriteCheckpoints(w.ctx, since, []tenure.Checkpoint{c}, options))
}

// expired returns how many events the process has counted as expired.
func (p *process) expired(t *testing.T) int {
	t.Helper()
	return int(p.counter(t, "tenure_events_missed_total", "expired"))
}

// skipped returns the sequence numbers of the events that "tenure event list" shows.
func (w *world) skipped() (numbers []int64) {
	w.t.Helper()
	events, err := w.operator().ListSkipped(w.ctx, group)
	require.NoError(w.t, err)
	for _, e := range events {
		numbers = append(numbers, e.SequenceNumber)
	}
	return numbers
}

// stream is a stream whose readers are functions.
type stream struct {
	ids  []string // defaults to "0"
	open func(ctx context.Context, partition string, after tenure.Position) (reader, error)
}

type reader func(ctx context.Context, limit int) (page, error)

func (r reader) Read(ctx context.Context, limit int) (page, error) { return r(ctx, limit) }
func (reader) Close() error                                        { return nil }

func (s stream) Source() consumer.Source {
	if s.ids == nil {
		return onePartition()
	}
	return consumer.Source{Group: group, Partitions: balancer.Fixed(s.ids...)}
}

func onePartition() consumer.Source {
	return consumer.Source{Group: group, Partitions: balancer.Fixed("0")}
}

func (s stream) Open(ctx context.Context, p *consumer.Partition, at tenure.Position) (consumer.Reader[int64], error) {
	return s.open(ctx, p.ID, at)
}

// stating is a stream whose source is changed.
type stating struct {
	consumer.Stream[int64]

	edit func(*consumer.Source)
}

func (s stating) Source() consumer.Source {
	source := s.Stream.Source()
	s.edit(&source)
	return source
}

// withOffsets declares that a stream can start at an offset alone.
func withOffsets(s consumer.Stream[int64]) stating {
	return stating{s, func(source *consumer.Source) { source.AcceptsOffsets = true }}
}

// withBounds declares that a stream has the events from 0 to last, in a generation.
func withBounds(s consumer.Stream[int64], generation string, last int64) stating {
	bounds := consumer.Bounds{Generation: generation, Earliest: tenure.Earliest(), Latest: tenure.At(last)}
	return stating{s, func(source *consumer.Source) {
		source.Bounds = func(context.Context, string) (consumer.Bounds, error) { return bounds, nil }
	}}
}

// backlog returns a stream whose events all wait. Their sequence numbers are their indexes. edits change each event.
func backlog(events int64, edits ...func(*event)) stream {
	return stream{open: func(_ context.Context, _ string, after tenure.Position) (reader, error) {
		return func(ctx context.Context, limit int) (p page, _ error) {
			for n := after.SequenceNumber() + 1; n < events && len(p.Events) < limit; n++ {
				after = tenure.At(n)
				e := event{Value: n, Position: after}
				for _, edit := range edits {
					edit(&e)
				}
				p.Events = append(p.Events, e)
			}
			if len(p.Events) == 0 {
				<-ctx.Done()
			}
			return p, ctx.Err()
		}, nil
	}}
}

// steady returns a stream in which an event arrives every so often, from 10 s on, and the time at which each does.
func steady(every time.Duration, edits ...func(*event)) (_ stream, arrival func(n int64) time.Time) {
	first := time.Now().Add(10 * time.Second)
	arrival = func(n int64) time.Time { return first.Add(time.Duration(n) * every) }

	return stream{open: func(_ context.Context, _ string, after tenure.Position) (reader, error) {
		return func(ctx context.Context, limit int) (p page, _ error) {
			n := after.SequenceNumber() + 1
			select {
			case <-time.After(time.Until(arrival(n))):
			case <-ctx.Done():
				return p, ctx.Err()
			}

			for ; !arrival(n).After(time.Now()) && len(p.Events) < limit; n++ {
				after = tenure.At(n)
				e := event{Value: n, Position: after}
				for _, edit := range edits {
					edit(&e)
				}
				p.Events = append(p.Events, e)
			}
			return p, nil
		}, nil
	}}, arrival
}

// keys spreads events over a number of keys.
func keys(count int64) func(*event) {
	return func(e *event) { e.Key = strconv.FormatInt(e.Value*7919%count, 10) }
}

// pages returns a stream that answers the reads of each reader with the same pages, and then blocks.
func pages(all ...page) stream {
	return stream{open: func(context.Context, string, tenure.Position) (reader, error) {
		rest := all
		return func(ctx context.Context, _ int) (next page, _ error) {
			if len(rest) == 0 {
				<-ctx.Done()
				return page{}, ctx.Err()
			}
			next, rest = rest[0], rest[1:]
			return next, nil
		}, nil
	}}
}

// numbered returns a page of events with the given sequence numbers.
func numbered(numbers ...int64) (p page) {
	for _, n := range numbers {
		p.Events = append(p.Events, event{Value: n, Position: tenure.At(n)})
	}
	return p
}
