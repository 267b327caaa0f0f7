package eventhubs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/hubclient/amqpcompat"
	"github.com/tenure-go/tenure/internal/record"
)

// gapPause is how long to ignore gaps after one that was not caused by expired events. A compacted hub has many.
const gapPause = time.Minute

type page = consumer.Page[*azeventhubs.ReceivedEventData]

// reader reads one partition. It opens its link lazily.
type reader struct {
	*Stream

	partition *consumer.Partition

	generation string
	checked    time.Time // reconnections up to this time are known not to have changed the hub
	compacted  time.Time // when a gap was last found that expiry did not cause

	start    azeventhubs.StartPosition // of the next link
	last     tenure.Position           // where reading resumes; zero if unknown
	announce bool                      // last differs from the argument of Open, and no page has reported it yet
	returned bool                      // a page has been returned

	link    *link
	pending []*azeventhubs.ReceivedEventData // received but not yet returned, because they follow a gap
}

// Read implements [consumer.Reader].
func (r *reader) Read(ctx context.Context, limit int) (page, error) {
	for len(r.pending) == 0 && !r.announce {
		if err := r.receive(ctx, limit); err != nil {
			r.linkLost.Store(new(time.Now()))
			if err = r.explain(ctx, err); err != nil {
				return page{}, err
			}
		}
	}

	r.returned = true
	if r.announce {
		r.announce = false
		return page{End: r.last}, nil
	}

	return r.nextPage(ctx), nil
}

// receive waits for events.
func (r *reader) receive(ctx context.Context, limit int) (err error) {
	if r.link == nil {
		if r.link, err = r.openLink(); err != nil {
			return err
		}
	}

	events, err := r.link.receive(ctx, limit)
	if err == nil {
		err = r.checkHub(ctx)
	}

	if err != nil {
		return err
	}

	r.hasRead.Store(true)
	r.pending = events
	return nil
}

// explain classifies the error of a link and adds a remedy. It returns nil if the reader can continue with a new link.
func (r *reader) explain(ctx context.Context, err error) error {
	what := fmt.Sprintf("partition %s of %s", r.partition.ID, r.Group())
	switch {
	case ctx.Err() != nil, errors.Is(err, errRecreated):
		return err
	case errors.Is(err, hubclient.ErrRenewed):
		r.partition.Logger().Info("connection string replaced, reopening the link")
	case isForeignOffset(err) && !r.returned:
		r.partition.Logger().Warn("offset unknown because of geo-replication, starting at the earliest event",
			zap.Error(err))
		r.resumeAfter(record.BeforeFirst().WithGeneration(r.generation))
		r.announce = true
	case isForeignOffset(err):
		// Only the first page of an ownership can go back.
		return tenure.Permanent(fmt.Errorf("the offset of %s is no longer valid: %w", what, err))
	case isLinkStolen(err):
		return tenure.Permanent(fmt.Errorf("%w's link: %s; other programs need their own consumer groups: %w",
			consumer.ErrTakenOver, what, err))
	case isNotFound(err):
		return tenure.Permanent(r.notFound(ctx, err))
	case isStartRefused(err):
		remedy := "the partition does not have the position in Options.StartPositions"
		if !r.last.IsZero() {
			remedy = fmt.Sprintf("the checkpoint may belong to a deleted event hub of the same name; to start at the first "+
				"event: tenure checkpoint reset '%s' '%s' --to earliest --force", r.Group(), r.partition.ID)
		}

		return tenure.Permanent(fmt.Errorf("%w: %s cannot start %s: %s: %w",
			ErrStartRefused, what, describe(r.start), remedy, err))
	case remedy(err) != "":
		return fmt.Errorf("read %s: %s: %w", what, remedy(err), err)
	default:
		return fmt.Errorf("read %s: %w", what, err)
	}

	// The link has failed already.
	_ = r.Close()
	return nil
}

// notFound determines whether the hub or the consumer group is missing. A missing consumer group is fatal, unless the
// stream has already read from it.
func (r *reader) notFound(ctx context.Context, err error) error {
	properties, hubErr := r.client.HubProperties(ctx, time.Now())
	if hubErr != nil {
		return fmt.Errorf("%w: %w", hubErr, err)
	}

	err = fmt.Errorf("%w: create %s in event hub %s, or use an existing one: %w",
		ErrNoConsumerGroup, r.Group().Name, properties.Name, err)
	if !r.hasRead.Load() {
		r.partition.FailConsumer(err)
	}

	return err
}

// nextPage returns the pending events up to the next gap, because a page can only report expired events before it.
func (r *reader) nextPage(ctx context.Context) page {
	p := page{Expired: r.expiredBefore(ctx, r.pending[0].SequenceNumber), Events: make([]Event, 0, len(r.pending))}
	checksGaps := time.Since(r.compacted) > gapPause
	for i, received := range r.pending {
		if checksGaps && i > 0 && received.SequenceNumber > r.pending[i-1].SequenceNumber+1 {
			break
		}

		p.Events = append(p.Events, r.eventOf(received))
	}

	if r.pending = r.pending[len(p.Events):]; len(r.pending) == 0 {
		// An idle reader must not keep the events in memory.
		r.pending = nil
	}

	r.resumeAfter(p.Events[len(p.Events)-1].Position)
	return p
}

// expiredBefore returns how many events in the gap before the sequence number next have expired.
func (r *reader) expiredBefore(ctx context.Context, next int64) int64 {
	last := r.last.SequenceNumber()
	if !r.last.HasSequenceNumber() || next <= last+1 || time.Since(r.compacted) < gapPause {
		return 0
	}

	properties, err := r.client.GetPartitionProperties(ctx, r.partition.ID, nil)
	if err != nil {
		r.partition.Logger().Warn("gap between events, checking for expired events failed",
			zap.Int64("after", last), zap.Int64("before", next), zap.Error(err))
		return 0
	}

	expired := min(next, properties.BeginningSequenceNumber) - last - 1
	if expired <= 0 {
		r.compacted = time.Now()
	}

	return max(expired, 0)
}

func (r *reader) eventOf(received *azeventhubs.ReceivedEventData) Event {
	event := Event{
		Value: received, Size: sizeOf(received),
		Position: tenure.At(received.SequenceNumber).WithOffset(received.Offset).WithGeneration(r.generation),
	}

	switch reason := amqpcompat.Undecodable(received.SystemProperties); {
	case reason != "" && r.options.SkipUndecodable:
		event.Err = tenure.Permanent(fmt.Errorf("%w: %s", ErrUndecodable, reason))
	case reason != "":
		event.Err = fmt.Errorf("%w: %s; to skip it: tenure event skip '%s' '%s' %d",
			ErrUndecodable, reason, r.Group(), r.partition.ID, received.SequenceNumber)
	case r.options.Key != nil:
		event.Key = r.options.Key(received)
	case received.PartitionKey != nil:
		event.Key = *received.PartitionKey
	}

	return event
}

// Requested implements [consumer.Prefetcher].
func (r *reader) Requested() int {
	if r.link == nil {
		return 0
	}

	return r.link.requested + len(r.pending)
}

// Close implements [consumer.Reader].
func (r *reader) Close() error {
	if r.link == nil {
		return nil
	}

	defer func() { r.link = nil }()

	return r.link.close()
}

// eventOverhead is approximately what the SDK allocates for an event in addition to its contents.
const eventOverhead = 1 << 10

func sizeOf(event *azeventhubs.ReceivedEventData) int {
	size := eventOverhead + len(event.Body)
	if raw := event.RawAMQPMessage; raw != nil && len(raw.Body.Data) > 1 {
		for _, data := range raw.Body.Data {
			size += len(data)
		}
	}

	for name, value := range event.Properties {
		size += len(name)
		switch value := value.(type) {
		case string:
			size += len(value)
		case []byte:
			size += len(value)
		}
	}

	return size
}
