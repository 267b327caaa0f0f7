//go:build integration

package eventhubs_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/lease"
)

// fromEarliest starts at the first event.
var fromEarliest = azeventhubs.StartPositions{Default: azeventhubs.StartPosition{Earliest: new(true)}}

// With quickRetries, the SDK retries after milliseconds instead of seconds. With noRetries, it returns the first error.
var (
	quickRetries = azeventhubs.RetryOptions{RetryDelay: 10 * time.Millisecond, MaxRetryDelay: 100 * time.Millisecond}
	noRetries    = azeventhubs.RetryOptions{MaxRetries: -1}
)

// hubTest runs a hub, an etcd and in-process consumers, and records the events that they handle.
type hubTest struct {
	t    *testing.T
	hub  *hubsim.Server
	etcd []string // endpoints

	// reserved is the connection string of a hub that replaces the simulated one. If it is set, hub is nil.
	reserved string

	mu      sync.Mutex
	changed *sync.Cond
	handled map[string][]handledEvent // by partition, in order
	reached map[string]int64          // highest handled sequence number, by partition
	late    []handledEvent            // began after the context had ended
	events  map[string][]string       // events of package balancer, by member
}

// handledEvent is an event with the consumer that handled it.
type handledEvent struct {
	by       string
	sequence int64
}

func newHubTest(t *testing.T, options hubsim.Options) *hubTest {
	t.Helper()
	hub := hubsim.Start(t, options)
	s := newTestWithoutHub(t)
	s.hub = hub
	return s
}

func newTestWithoutHub(t *testing.T) *hubTest {
	t.Helper()
	s := &hubTest{
		t:       t,
		etcd:    etcdtest.Start(t).Endpoints(),
		handled: make(map[string][]handledEvent),
		reached: make(map[string]int64),
		events:  make(map[string][]string),
	}
	s.changed = sync.NewCond(&s.mu)
	return s
}

func (s *hubTest) connectionString() string {
	if s.reserved != "" {
		return s.reserved
	}
	return s.hub.HubConnectionString()
}

// group returns the group as the SDK names it.
func (s *hubTest) group() tenure.Group {
	s.t.Helper()
	parsed, err := azeventhubs.ParseConnectionString(s.connectionString())
	require.NoError(s.t, err)
	return tenure.Group{
		Namespace: parsed.FullyQualifiedNamespace,
		Stream:    *parsed.EntityPath,
		Name:      azeventhubs.DefaultConsumerGroup,
	}
}

// store returns a store with its own client and lease.
func (s *hubTest) store() *etcdstore.Store {
	s.t.Helper()
	client := etcdtest.NewClient(s.t, s.etcd)
	keeper, err := lease.NewKeeper(s.t.Context(), client, &lease.Options{TTL: lastingTTL})
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), awaitTimeout)
		defer cancel()
		if err := keeper.Close(ctx); err != nil {
			s.t.Errorf("close a keeper: %v", err)
		}
	})
	store, err := etcdstore.NewWithKeeper(client, keeper, nil)
	require.NoError(s.t, err)
	return store
}

const (
	lastingTTL = harness.LastingTTL

	// expiringTTL is for tests that wait for a lease to expire.
	expiringTTL = 6 * time.Second
)

// client returns an SDK client with this instance id.
func (s *hubTest) client(name string, retries azeventhubs.RetryOptions) *hubclient.Client {
	s.t.Helper()
	client, err := hubclient.NewClientFromConnectionString(s.connectionString(), "",
		azeventhubs.DefaultConsumerGroup, &azeventhubs.ConsumerClientOptions{InstanceID: name, RetryOptions: retries})
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		if err := client.Close(context.Background()); err != nil {
			s.t.Errorf("close an Event Hubs client: %v", err)
		}
	})
	return client
}

// openStream returns a stream of a connection string, which is closed at the end of the test.
func (s *hubTest) openStream(connectionString string, options eventhubs.Options) *eventhubs.Stream {
	s.t.Helper()
	stream, err := eventhubs.FromConnectionString(connectionString, "", azeventhubs.DefaultConsumerGroup, &options)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = stream.Close() }) // fails if it never had a connection
	return stream
}

type hubEvent = *azeventhubs.ReceivedEventData

// program holds the options of a consumer.
type program struct {
	options   consumer.Options
	stream    eventhubs.Options
	latest    bool                      // starts at the latest event
	retries   *azeventhubs.RetryOptions // defaults to quickRetries
	endpoints []string
	opened    *eventhubs.Stream // defaults to a new one
	ends      error             // what Run returns
	log       zapcore.Core      // also receives the log; may be nil

	// handle handles an event. Defaults to a no-op.
	handle func(ctx context.Context, event hubEvent) error
}

// runningConsumer is a consumer that join, joinProcessor or startProcessor started.
type runningConsumer struct {
	name string
	stop func() // stops the consumer and waits for it
}

// join starts a consumer, which runs until it is stopped or the test ends.
func (s *hubTest) join(name string, p program) *runningConsumer {
	s.t.Helper()
	if p.latest {
		p.stream.StartPositions.Default = azeventhubs.StartPosition{Latest: new(true)}
	}
	if p.retries == nil {
		p.retries = &quickRetries
	}
	p.options.OnEvent = s.recordEvents(name, p.options.OnEvent)
	p.options.OwnerID = name
	p.options.LeaseTTL = cmp.Or(p.options.LeaseTTL, lastingTTL)
	p.options.Logger = s.logger(name, p.log)
	if p.opened == nil {
		p.stream.Client = azeventhubs.ConsumerClientOptions{InstanceID: name, RetryOptions: *p.retries}
		p.opened = s.openStream(s.connectionString(), p.stream)
	}
	if p.endpoints == nil {
		p.endpoints = s.etcd
	}
	c, err := consumer.New(etcdtest.NewClient(s.t, p.endpoints), p.opened, s.handler(name, p.handle), &p.options)
	require.NoError(s.t, err)

	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- c.Run(ctx) }()
	a := &runningConsumer{name: name, stop: sync.OnceFunc(func() {
		cancel()
		select {
		case err := <-result:
			if !errors.Is(err, p.ends) {
				s.t.Errorf("%s ended with: %v", name, err)
			}
		case <-time.After(awaitTimeout):
			s.t.Errorf("%s did not stop within %v", name, awaitTimeout)
		}
	})}
	s.t.Cleanup(a.stop)
	return a
}

// logger returns a member's logger, which writes to the test's log, and to also unless that is nil.
func (s *hubTest) logger(name string, also zapcore.Core) *zap.Logger {
	logger := zaptest.NewLogger(s.t).Named(name)
	if also == nil {
		return logger
	}

	return logger.WithOptions(zap.WrapCore(func(core zapcore.Core) zapcore.Core { return zapcore.NewTee(core, also) }))
}

// handler returns a handler that records events, and marks them as late if the context was canceled before.
func (s *hubTest) handler(name string, handle func(context.Context, hubEvent) error) consumer.Handler[hubEvent] {
	return consumer.Each(func(ctx context.Context, event eventhubs.Event) error {
		late := ctx.Err() != nil
		if handle != nil {
			switch err := handle(ctx, event.Value); {
			case err != nil && ctx.Err() != nil:
				return nil //nolint:nilerr // Many handlers return nil when they must stop.
			case err != nil:
				return err
			}
		}
		s.recordHandled(event.Partition.ID, handledEvent{name, event.Value.SequenceNumber}, late)
		return nil
	})
}

func (s *hubTest) recordHandled(partition string, h handledEvent, late bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handled[partition] = append(s.handled[partition], h)
	s.reached[partition] = max(s.reached[partition], h.sequence)
	if late {
		s.late = append(s.late, h)
	}
	s.changed.Broadcast()
}

// recordEvents returns a function that records the member's events, and then calls next unless it is nil.
func (s *hubTest) recordEvents(name string, next func(balancer.Event)) func(balancer.Event) {
	return func(event balancer.Event) {
		s.mu.Lock()
		s.events[name] = append(s.events[name], string(event.Kind))
		s.changed.Broadcast()
		s.mu.Unlock()
		if next != nil {
			next(event)
		}
	}
}

// await waits until condition is true. It checks after each recorded event.
func (s *hubTest) await(what string, condition func() bool) {
	s.t.Helper()
	late := false
	timer := time.AfterFunc(awaitTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		late = true
		s.changed.Broadcast()
	})
	defer timer.Stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	for !condition() {
		if late {
			s.t.Fatalf("timeout after %v: %s\nreaders: %v\nevents: %v", awaitTimeout, what, s.readers(), s.events)
		}
		s.changed.Wait()
	}
}

// readers returns the consumer that handled each partition's last event. The caller must hold the mutex.
func (s *hubTest) readers() map[string]string {
	readers := make(map[string]string)
	for partition, handled := range s.handled {
		readers[partition] = handled[len(handled)-1].by
	}
	return readers
}

// shares returns the number of partitions that each consumer reads. The caller must hold the mutex.
func (s *hubTest) shares() map[string]int {
	shares := make(map[string]int)
	for _, reader := range s.readers() {
		shares[reader]++
	}
	return shares
}

// awaitShares waits until each consumer reads this number of partitions. The hub must receive new events.
func (s *hubTest) awaitShares(shares map[string]int) {
	s.t.Helper()
	s.await(fmt.Sprintf("the shares are %v", shares), func() bool { return maps.Equal(s.shares(), shares) })
}

// awaitAll waits until all current events of the hub are handled.
func (s *hubTest) awaitAll() {
	s.t.Helper()
	stats := s.hub.Stats()
	s.await("every event is handled", func() bool {
		for _, partition := range stats {
			reached, read := s.reached[partition.ID]
			if partition.LastSequenceNumber >= 0 && !read || reached < partition.LastSequenceNumber {
				return false
			}
		}
		return true
	})
}

// requireOnceInOrder checks that all events were handled exactly once and in order.
func (s *hubTest) requireOnceInOrder() {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	require.Empty(s.t, s.late)
	total := 0
	for partition, handled := range s.handled {
		for i, h := range handled {
			if h.sequence != int64(i) {
				s.t.Fatalf("partition %s: %v was followed by %v", partition, handled[max(0, i-1)], h)
			}
		}
		total += len(handled)
	}
	s.t.Logf("%d events handled once each", total)
}

// requireNoneLost checks that all events were handled at least once, and returns the number of repetitions.
func (s *hubTest) requireNoneLost() (repeated int) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for partition, handled := range s.handled {
		next := int64(0)
		for _, h := range handled {
			if h.sequence > next {
				s.t.Fatalf("partition %s: event %d was not handled before %v", partition, next, h)
			}
			if h.sequence < next {
				repeated++
			}
			next = max(next, h.sequence+1)
		}
	}
	return repeated
}

// requireNoneLostInAnyOrder is requireNoneLost for processes. They have a pipe each, so their lines may have been read
// in any order.
func (s *hubTest) requireNoneLostInAnyOrder() (repeated int) {
	s.t.Helper()

	s.mu.Lock()
	for _, handled := range s.handled {
		slices.SortFunc(handled, func(a, b handledEvent) int { return cmp.Compare(a.sequence, b.sequence) })
	}
	s.mu.Unlock()

	return s.requireNoneLost()
}

// epochs returns the owner level of each partition's receiver.
func (s *hubTest) epochs() map[string]int64 {
	s.t.Helper()
	epochs := make(map[string]int64)
	for _, receiver := range s.hub.Receivers() {
		require.NotNil(s.t, receiver.Epoch)
		epochs[receiver.Partition] = max(epochs[receiver.Partition], *receiver.Epoch)
	}
	return epochs
}

// A consumer handles all existing and new events, once and in order.
func TestEventHubs_HandlesEventsOnceInOrder(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 8, Events: 4000})
	a := s.join("a", program{})
	s.awaitAll()
	s.hub.Append("", 4000)
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()

	// The handled events are checkpointed, so the next consumer does not repeat them.
	s.hub.Append("", 8)
	s.join("b", program{}).awaitAllAndStop(s)
	s.requireOnceInOrder()
}

func (a *runningConsumer) awaitAllAndStop(s *hubTest) {
	s.t.Helper()
	s.awaitAll()
	a.stop()
}

// Consumers join and leave while events arrive. Handlers drain before each move, so every event is handled once. The
// readers' owner levels rise, so Event Hubs itself would disconnect a former owner.
func TestEventHubs_PlannedMovesRepeatNothing(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 8, AppendRate: 400}) // A busy machine must keep up.
	a := s.join("a", program{})
	s.awaitShares(map[string]int{"a": 8})
	before := s.epochs()
	b := s.join("b", program{})
	s.awaitShares(map[string]int{"a": 4, "b": 4})
	c := s.join("c", program{})
	s.awaitShares(map[string]int{"a": 3, "b": 3, "c": 2})
	a.stop()
	s.awaitShares(map[string]int{"b": 4, "c": 4})
	c.stop()
	s.awaitShares(map[string]int{"b": 8})
	for partition, after := range s.epochs() {
		require.Greater(t, after, before[partition], "partition %s", partition)
	}
	s.awaitAll()
	b.stop()
	s.requireOnceInOrder()
}

// A hub gets more partitions while a consumer reads it.
func TestEventHubs_DiscoversNewPartitions(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 200})
	a := s.join("a", program{options: consumer.Options{
		SourceInterval: 100 * time.Millisecond,
	}})
	s.awaitAll()
	s.hub.Grow(5)
	s.hub.Append("", 500)
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()
	require.Len(t, s.handled, 5)
}

func TestEventHubs_SatisfiesStreamContract(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 40})
	var want []int64
	for n := range int64(20) {
		want = append(want, n)
	}
	for _, start := range []azeventhubs.StartPosition{{}, {Latest: new(true)}} {
		stream := s.openStream(s.connectionString(),
			eventhubs.Options{StartPositions: azeventhubs.StartPositions{Default: start}})
		require.NoError(t, consumertest.CheckStream(t.Context(), stream, "1", want,
			func(event hubEvent) int64 { return event.SequenceNumber }, nil))
	}
}
