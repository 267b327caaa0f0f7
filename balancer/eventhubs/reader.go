package eventhubs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/refusal"
)

const (
	// Limits of the pause before a lost link is reopened. The SDK has already retried by then, unless its retries are
	// disabled.
	minReopenPause = 100 * time.Millisecond
	maxReopenPause = 10 * time.Second

	// maxLinkFailures is how many consecutive links may fail without delivering an event. After that the partition fails.
	// The member then restarts it, or it moves to a member with a better connection.
	maxLinkFailures = 5

	// minJump is the lowest number of handled events for which another link is opened behind them. Event Hubs delivers up
	// to 4,096 events a second for each throughput unit.
	minJump = 1000

	// closeLimit is the timeout for closing a link. Only a consumer that is about to return waits for it.
	closeLimit = 5 * time.Second
)

var (
	// errJump ends a link when the next events are already handled.
	errJump = errors.New("the next events are already handled")

	// errNoKey ends the reading of a partition when Options.Key fails.
	errNoKey = errors.New("determine the key of an event")

	// errForeignOffset ends the reading of a partition when Event Hubs does not know the offset, because geo-replication
	// was enabled since.
	errForeignOffset = errors.New("the offset is no longer valid")
)

// reader reads one partition. It opens a link, reopens it at the same position when it is lost, and fills the buffer.
//
// It has its own goroutine because calls of the SDK can outlast their contexts: they wait for locks that calls of other
// partitions hold while connecting. The goroutine that delivers the events can stop at once, without waiting for the
// reader.
type reader struct {
	*Consumer

	partition *balancer.Partition
	log       *zap.Logger

	atEarliest bool // start at the earliest event and not at the checkpoint

	// start is where to read next. stored is set if that is the partition's checkpoint or a later position.
	start  azeventhubs.StartPosition
	stored bool

	stream  string    // the hub's stream, see StreamOf
	checked time.Time // until when lost connections are known not to have changed the hub
	lost    time.Time // when the last link was lost
	last    *int64    // the sequence number before start, if known

	compacted time.Time // when the last gap that was not caused by expired events was found

	buffer    *buffer
	eventSize int64      // approximate size of the latest events, 0 if unknown
	failed    chan error // receives one error
}

func (c *Consumer) newReader(p *balancer.Partition) *reader {
	return &reader{
		Consumer:  c,
		partition: p,
		log:       c.log.With(zap.String("partition", p.ID())),
		start:     startWithout(c.options.StartPositions, p.ID()),
		buffer:    newBuffer(&c.options, c.failuresIn(p.ID())),
		failed:    make(chan error, 1),
	}
}

func (r *reader) resumeAfter(at balancer.Position) {
	r.start, r.stored, r.last = after(at), true, at.SequenceNumber
}

// run reads until ctx ends, or until it fails and sends the error to failed.
func (r *reader) run(ctx context.Context) {
	if err := r.read(ctx); err != nil && ctx.Err() == nil {
		r.failed <- err
	}
}

func (r *reader) read(ctx context.Context) error {
	if err := r.begin(ctx); err != nil {
		return err
	}
	pause := backoff.New(minReopenPause, maxReopenPause)
	for tries := 1; ; tries++ {
		received, err := r.readLink(ctx)
		if received {
			tries = 1
			pause.Reset()
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errFull), errors.Is(err, errJump):
			r.log.Debug("opening another link", zap.Error(err))
			tries = 0
			continue
		case errors.Is(err, errHubRecreated), errors.Is(err, errNoKey):
			return err
		case errors.Is(err, errRenewed):
			r.log.Info("connection string replaced, reopening the link")
			r.lost = time.Now()
			continue
		case isCutOff(err):
			return fmt.Errorf("%w: partition %s of %s; other programs need their own consumer groups: %w",
				ErrLinkStolen, r.partition.ID(), r.group, err)
		case isNotFound(err):
			return r.notFound(ctx, err)
		case isStartRefused(err):
			return r.startRefused(err)
		case isForeignOffset(err):
			return fmt.Errorf("%w: %w", errForeignOffset, err)
		case tries == maxLinkFailures:
			return fmt.Errorf("read partition %s of %s: %w", r.partition.ID(), r.group, err)
		}
		r.lost = time.Now()
		fields := []zap.Field{zap.String("start", describe(r.start)), zap.Error(err)}
		if remedy := remedy(err); remedy != "" {
			fields = append(fields, zap.String("remedy", remedy))
		}
		r.log.Warn("link failed (will retry)", fields...)
		if err := pause.Wait(ctx); err != nil {
			return err
		}
	}
}

// readLink opens a link once the buffer has room, and reads from it until it fails or ctx ends.
func (r *reader) readLink(ctx context.Context) (received bool, err error) {
	if err := r.awaitRoom(ctx); err != nil {
		return false, err
	}
	if err := r.checkHub(ctx); err != nil {
		return false, err
	}
	level := r.ownerLevel()
	used, what := r.client.SDK(), "reading event hub "+r.group.FullyQualifiedNamespace+"/"+r.group.EventHubName
	client, err := used.NewPartitionClient(r.partition.ID(), &azeventhubs.PartitionClientOptions{
		StartPosition: r.start,
		OwnerLevel:    level,
		Prefetch:      -1, // the link requests events itself
	})
	if err != nil {
		return false, fmt.Errorf("create the partition client: %w", err)
	}
	defer r.close(ctx, client)
	r.log.Debug("opening the link", zap.String("start", describe(r.start)), zap.Int64p("owner_level", level))
	accepted := func() { refusal.Of(ctx).Accepted(what) }
	defer time.AfterFunc(linkOpens, accepted).Stop()
	for link := newLink(client, r); ; {
		events, err := link.receive(ctx)
		if err != nil {
			return received, r.client.renew(ctx, used, what, err)
		}
		if err := r.checkHub(ctx); err != nil {
			return received, err
		}
		if !received {
			accepted()
		}
		received = true
		r.hasRead.Store(true)
		r.reportExpired(ctx, events)
		size, err := r.buffer.put(events)
		if err != nil {
			return received, fmt.Errorf("%w: %w", errNoKey, err)
		}
		r.measure(size / int64(len(events)))
		r.resumeAfter(positionOf(events[len(events)-1]))
		if r.jump() {
			return received, errJump
		}
		if link.asked > 0 {
			if r.isOverfull() {
				return received, errFull
			}
			continue
		}
		if err := r.awaitRoom(ctx); err != nil {
			return received, err
		}
	}
}

// watchSilence cancels the wait for an event if the hub has had more events for a while. It queries Event Hubs at most
// once per SilenceLimit, and not while events arrive.
func (r *reader) watchSilence(waiting context.Context, end context.CancelCauseFunc) {
	var last *tenure.Checkpoint // nil means before the first event
	switch {
	case r.last != nil:
		last = &tenure.Checkpoint{SequenceNumber: r.last}
	case !isSet(r.start.Earliest):
		return // The next event may be in the distant future.
	}
	r.readers.Go(func() {
		for behind := false; backoff.Sleep(waiting, r.options.SilenceLimit) == nil; {
			if behind {
				end(errSilent)
				return
			}
			properties, err := r.client.partitionProperties(waiting, r.partition.ID(), time.Now().Add(-r.options.SilenceLimit))
			behind = err == nil && LagAfter(properties, "", last) > 0
		}
	})
}

// share returns the partition's share of BufferBytes. All partitions being read have equal shares.
func (r *reader) share() int64 { return r.options.BufferBytes / max(1, r.reading.Load()) }

// measure updates the estimated size of an event.
func (r *reader) measure(size int64) {
	r.eventSize = max(size, (3*r.eventSize+size)/4) // it decreases slowly
}

// room returns how many events may be in flight. It is at least 1 if the buffer is empty.
func (r *reader) room() int {
	events, size := r.buffer.usage()
	window := int(r.options.Prefetch)
	if window < 0 { // prefetching is disabled
		window = r.options.BatchSize
		if events > 0 {
			return 0
		}
	}
	room := min(window, 2*window-events)
	if r.eventSize == 0 {
		room = min(room, 1)
	} else {
		room = min(room, int((r.share()-size)/r.eventSize))
	}
	if events == 0 {
		return max(room, 1)
	}
	return max(room, 0)
}

// isOverfull reports whether the buffer holds more than its share.
func (r *reader) isOverfull() bool {
	events, size := r.buffer.usage()
	return events > 1 && size > r.share()
}

func (r *reader) awaitRoom(ctx context.Context) error {
	for r.room() == 0 {
		select {
		case <-r.buffer.taken:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// ownerLevel returns the owner level for a new link, or nil for none. While the group includes an SDK Processor, it is
// the Processor's own level, because the Processor could not take over a link with a higher one.
func (r *reader) ownerLevel() *int64 {
	switch omits := r.command.OmitsOwnerLevel; {
	case omits != nil && omits():
		return nil
	case r.partition.HasOtherConsumers():
		return new(int64(0))
	}
	return new(r.partition.FencingToken())
}

func (r *reader) close(ctx context.Context, link *azeventhubs.PartitionClient) {
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
	defer cancel()
	if err := link.Close(bounded); err != nil {
		r.log.Debug("closing the link failed", zap.Error(err))
	}
}

// jump moves the start of the next link behind events that are already handled, if there are many.
func (r *reader) jump() bool {
	r.buffer.mu.Lock()
	defer r.buffer.mu.Unlock()
	after, worth := r.buffer.Jump(minJump)
	if worth {
		r.resumeAfter(balancer.At(after))
	}
	return worth
}

// notFound finds out which entity does not exist. If the consumer group does not exist and the consumer has never read
// an event, Run ends.
func (r *reader) notFound(ctx context.Context, err error) error {
	if _, hubErr := r.client.hubProperties(ctx, time.Now()); hubErr != nil {
		return fmt.Errorf("%w: %w", hubErr, err)
	}
	err = fmt.Errorf("%w: create %s in event hub %s, or name another: %w",
		ErrNoConsumerGroup, r.group.ConsumerGroup, r.group.EventHubName, err)
	if !r.hasRead.Load() {
		r.end(err)
	}
	return err
}

func (r *reader) startRefused(err error) error {
	refused := &StartRefusedError{Group: r.group, PartitionID: r.partition.ID(), Start: describe(r.start), Err: err}
	if r.stored {
		refused.CheckpointKey = r.records.Keys.Key(r.group, record.KindCheckpoint, r.partition.ID())
	}
	return refused
}
