package sdkadapter

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

var errStolen = errors.New("link detached: amqp:link:stolen")

// fakeHub is an event hub in memory. An event's offset is ten times its sequence number.
type fakeHub struct {
	mu         sync.Mutex
	changed    chan struct{} // closed at each change
	created    time.Time
	partitions [][]*azeventhubs.ReceivedEventData
	links      map[*fakeLink]bool // those that are attached
	refusal    error              // of each attempt to attach
	closeDelay time.Duration
	expired    int // the number of events that each partition no longer has
}

func newFakeHub(partitions int) *fakeHub {
	h := &fakeHub{changed: make(chan struct{}), links: make(map[*fakeLink]bool)}
	h.recreate(partitions)

	return h
}

func (h *fakeHub) change(apply func()) {
	h.mu.Lock()
	defer h.mu.Unlock()

	apply()
	close(h.changed)
	h.changed = make(chan struct{})
}

// recreate replaces the hub. Like the SDK's, the links go on at their old sequence numbers.
func (h *fakeHub) recreate(partitions int) {
	h.change(func() {
		h.created = time.Now()
		h.partitions = make([][]*azeventhubs.ReceivedEventData, partitions)
	})
}

func (h *fakeHub) addPartition() { h.change(func() { h.partitions = append(h.partitions, nil) }) }

// add gives each partition events.
func (h *fakeHub) add(count int) {
	h.change(func() {
		for i := range h.partitions {
			for range count {
				n := int64(len(h.partitions[i]))
				h.partitions[i] = append(h.partitions[i], &azeventhubs.ReceivedEventData{
					SequenceNumber: n, Offset: strconv.FormatInt(10*n, 10), EnqueuedTime: new(time.Now()),
				})
			}
		}
	})
}

// refuse fails all links, and further ones until it is called with nil.
func (h *fakeHub) refuse(err error) {
	h.change(func() {
		h.refusal = err
		for l := range h.links {
			l.err = errors.Join(l.err, err)
		}
	})
}

// levels returns the owner levels of the attached links.
func (h *fakeHub) levels() (levels []int64) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for l := range h.links {
		levels = append(levels, l.level)
	}

	return levels
}

// fakeClient is one process's client of a fakeHub.
type fakeClient struct {
	*fakeHub

	generation string // of its latest query; guarded by the hub's mutex
}

func (*fakeClient) Group() tenure.Group                           { return testGroup() }
func (*fakeClient) LinkAccepted()                                 {}
func (*fakeClient) linkFailed(_ context.Context, err error) error { return err }
func (*fakeClient) rejection() error                              { return nil }

func (c *fakeClient) Generation() string {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.generation
}

func (c *fakeClient) HubProperties(ctx context.Context, _ time.Time) (azeventhubs.EventHubProperties, error) {
	return c.GetEventHubProperties(ctx, nil)
}

func (c *fakeClient) GetEventHubProperties(
	context.Context, *azeventhubs.GetEventHubPropertiesOptions,
) (azeventhubs.EventHubProperties, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.generation = record.HubGeneration(c.created)

	properties := azeventhubs.EventHubProperties{CreatedOn: c.created}
	for i := range c.partitions {
		properties.PartitionIDs = append(properties.PartitionIDs, strconv.Itoa(i))
	}

	return properties, nil
}

func (c *fakeClient) GetPartitionProperties(
	_ context.Context, id string, _ *azeventhubs.GetPartitionPropertiesOptions,
) (azeventhubs.PartitionProperties, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	index, err := strconv.Atoi(id)
	last := int64(len(c.partitions[index])) - 1

	return azeventhubs.PartitionProperties{
		IsEmpty: last < 0, BeginningSequenceNumber: int64(c.expired),
		LastEnqueuedSequenceNumber: last, LastEnqueuedOffset: strconv.FormatInt(10*last, 10),
	}, err
}

func (c *fakeClient) QueryPartitionUrgently(ctx context.Context, id string) (azeventhubs.PartitionProperties, error) {
	return c.GetPartitionProperties(ctx, id, nil)
}

//nolint:ireturn // See hub.
func (c *fakeClient) newLink(id string, options azeventhubs.PartitionClientOptions) (link, error) {
	index, err := strconv.Atoi(id)
	l := &fakeLink{hub: c.fakeHub, partition: index, level: *options.OwnerLevel}

	switch start := options.StartPosition; {
	case start.Offset != nil:
		offset, _ := strconv.Atoi(*start.Offset)
		l.next = offset/10 + 1
	case start.SequenceNumber != nil:
		l.next = int(*start.SequenceNumber) + 1
	case start.Earliest == nil:
		return nil, fmt.Errorf("a link must never start at %+v", start)
	}

	return l, err
}

// fakeLink behaves like the SDK's PartitionClient, and like Event Hubs for owner levels.
type fakeLink struct {
	hub       *fakeHub
	partition int
	level     int64

	// The hub's mutex guards these.
	next int
	err  error
}

func (l *fakeLink) ReceiveEvents(
	ctx context.Context, count int, _ *azeventhubs.ReceiveEventsOptions,
) ([]*azeventhubs.ReceivedEventData, error) {
	var events []*azeventhubs.ReceivedEventData
	for {
		more, changed, err := l.take(count - len(events))
		if err != nil {
			return nil, err
		}

		events = append(events, more...)
		if len(events) == count {
			return events, nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			if len(events) == 0 {
				return nil, ctx.Err()
			}

			return events, nil
		}
	}
}

// take returns the events that have arrived, up to limit.
func (l *fakeLink) take(limit int) (_ []*azeventhubs.ReceivedEventData, changed <-chan struct{}, _ error) {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()

	if !h.links[l] && l.err == nil {
		l.err = l.attach()
	}

	l.next = max(l.next, h.expired)
	all := h.partitions[l.partition]
	events := all[min(l.next, len(all)):min(l.next+limit, len(all))]
	l.next += len(events)

	return events, h.changed, l.err
}

func (l *fakeLink) attach() error {
	h := l.hub
	if h.refusal != nil {
		return h.refusal
	}

	for other := range h.links {
		switch {
		case other.partition != l.partition || other.err != nil:
		case other.level > l.level:
			return errStolen
		default:
			other.err = errStolen
		}
	}

	h.links[l] = true
	close(h.changed)
	h.changed = make(chan struct{})

	return nil
}

func (l *fakeLink) Close(context.Context) error {
	l.hub.mu.Lock()
	delay := l.hub.closeDelay
	l.hub.mu.Unlock()

	<-time.After(delay)
	l.hub.change(func() { delete(l.hub.links, l) })

	return nil
}
