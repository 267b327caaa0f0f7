package monitor

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/hubclient"
)

var brokerPartitions = []string{"0", "1", "2", "3"}

// broker is a stream in memory, which the monitor can also query as an event hub. All its partitions have the same
// events, whose values are their sequence numbers.
type broker struct {
	mu    sync.Mutex
	state brokerState
}

type brokerState struct {
	created time.Time
	events  int64
	err     error // of all requests

	dropped int64           // events that have expired
	added   []string        // partitions that only the monitor learns of
	hangs   <-chan struct{} // if set, the members' requests wait for it, and ignore their contexts
}

func (b *broker) get() brokerState {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.state
}

// request is get for a member.
func (b *broker) request() brokerState {
	if s := b.get(); s.hangs != nil {
		<-s.hangs
	}

	return b.get()
}

func (b *broker) change(change func(*brokerState)) {
	b.mu.Lock()
	defer b.mu.Unlock()

	change(&b.state)
}

func (b *broker) publish(events int64) { b.change(func(s *brokerState) { s.events += events }) }

func (s brokerState) generation() string { return s.created.UTC().Format(time.RFC3339Nano) }

func (s brokerState) last() tenure.Position {
	if s.events == 0 {
		return tenure.Earliest()
	}

	return tenure.At(s.events - 1)
}

// source describes the stream to a group whose lag is measured in the given way.
func (b *broker) source(lag lagSource) consumer.Source {
	source := consumer.Source{Group: lag.group(), Partitions: balancer.Fixed(brokerPartitions...)}
	if lag == lagUnknown {
		return source
	}

	source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
		s := b.request()
		return consumer.Bounds{Generation: s.generation(), Earliest: tenure.At(s.dropped - 1), Latest: s.last()}, s.err
	}

	return source
}

func (b *broker) fetch(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int64], err error) {
	s := b.request()
	switch {
	case s.err != nil:
		return page, s.err
	case after.SequenceNumber() >= s.events:
		return page, &consumer.TruncatedError{Last: s.events - 1}
	}

	first := max(after.SequenceNumber()+1, s.dropped)
	page.Expired = first - after.SequenceNumber() - 1

	for n := first; n < s.events && len(page.Events) < 100; n++ {
		page.Events = append(page.Events, event{Value: n, Position: tenure.At(n), Key: strconv.FormatInt(n%10, 10)})
	}

	return page, nil
}

//nolint:ireturn // The interface requires it.
func (b *broker) Open(group tenure.Group) (Hub, error) {
	switch group.Stream {
	case "silent":
		return new(silentHub), nil
	case "revoked":
		return nil, hubclient.ErrUnauthorized
	}

	return b, nil
}

func (b *broker) Close(context.Context) error { return nil }

func (b *broker) GetEventHubProperties(
	context.Context, *azeventhubs.GetEventHubPropertiesOptions,
) (azeventhubs.EventHubProperties, error) {
	s := b.get()
	ids := slices.Concat(brokerPartitions, s.added)

	return azeventhubs.EventHubProperties{CreatedOn: s.created, PartitionIDs: ids}, s.err
}

func (b *broker) GetPartitionProperties(
	_ context.Context, id string, _ *azeventhubs.GetPartitionPropertiesOptions,
) (azeventhubs.PartitionProperties, error) {
	s := b.get()
	return azeventhubs.PartitionProperties{
		PartitionID:                id,
		BeginningSequenceNumber:    s.dropped,
		LastEnqueuedSequenceNumber: s.events - 1,
		IsEmpty:                    s.events == s.dropped,
	}, s.err
}
