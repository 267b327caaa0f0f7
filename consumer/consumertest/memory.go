package consumertest

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
)

// Stream is a [consumer.Stream] in memory. It keeps all events, and numbers those of each partition from 0. It is safe
// for concurrent use, so all replicas of a test can share it.
type Stream[T any] struct {
	group tenure.Group
	ids   []string

	mu       sync.Mutex
	events   map[string][]consumer.Event[T] // by partition
	appended chan struct{}                  // closed and replaced by each append
}

// NewStream returns an empty stream for a consumer group. Its partitions are named "0", "1" and so on.
func NewStream[T any](group tenure.Group, partitions int) *Stream[T] {
	s := &Stream[T]{group: group, events: make(map[string][]consumer.Event[T]), appended: make(chan struct{})}
	for i := range partitions {
		s.ids = append(s.ids, strconv.Itoa(i))
	}

	return s
}

// Append adds events without a key to a partition. It panics if the stream has no such partition. The values are not
// copied, so a handler that changes what they refer to also changes what a later attempt gets.
func (s *Stream[T]) Append(partition string, values ...T) { s.AppendWithKey(partition, "", values...) }

// AppendWithKey is [Stream.Append] for events that have a [consumer.Event].Key.
func (s *Stream[T]) AppendWithKey(partition, key string, values ...T) {
	if !slices.Contains(s.ids, partition) {
		panic(fmt.Sprintf("consumertest: append to partition %q: want one of %q", partition, s.ids))
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, value := range values {
		position := tenure.At(int64(len(s.events[partition])))
		s.events[partition] = append(s.events[partition], consumer.Event[T]{Value: value, Key: key, Position: position})
	}

	close(s.appended)
	s.appended = make(chan struct{})
}

// Source implements [consumer.Stream]. It does not state Dense, so the partitions are balanced by count, however many
// events a test appends.
func (s *Stream[T]) Source() consumer.Source {
	return consumer.Source{Group: s.group, Partitions: balancer.Fixed(s.ids...), Bounds: s.bounds}
}

//nolint:unparam // It has the type of consumer.Source.Bounds.
func (s *Stream[T]) bounds(_ context.Context, partition string) (consumer.Bounds, error) {
	events, _ := s.snapshot(partition)
	latest := tenure.At(int64(len(events) - 1))

	return consumer.Bounds{Generation: driver.MemoryGeneration, Earliest: tenure.Earliest(), Latest: latest}, nil
}

// snapshot returns a partition's events, and a channel that is closed when there may be more.
func (s *Stream[T]) snapshot(partition string) ([]consumer.Event[T], <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.events[partition], s.appended
}

// Open implements [consumer.Stream].
func (s *Stream[T]) Open(_ context.Context, p *consumer.Partition, after tenure.Position) (consumer.Reader[T], error) {
	return &memoryReader[T]{stream: s, partition: p.ID, next: int(after.SequenceNumber() + 1)}, nil
}

type memoryReader[T any] struct {
	stream    *Stream[T]
	partition string
	next      int // the sequence number of the next event, which is also its index
}

func (r *memoryReader[T]) Read(ctx context.Context, limit int) (consumer.Page[T], error) {
	for {
		events, appended := r.stream.snapshot(r.partition)
		if r.next < len(events) {
			// A wrapper of the stream may change the page, which must not change the partition.
			page := slices.Clone(events[r.next:min(r.next+limit, len(events))])
			r.next += len(page)
			return consumer.Page[T]{Events: page}, nil
		}

		select {
		case <-appended:
		case <-ctx.Done():
			return consumer.Page[T]{}, ctx.Err()
		}
	}
}

func (*memoryReader[T]) Close() error { return nil }
