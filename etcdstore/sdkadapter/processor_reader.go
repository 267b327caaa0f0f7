package sdkadapter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/hublink"
	"github.com/tenure-go/tenure/internal/record/seqset"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// closeTimeout limits the closing of a link.
	closeTimeout = 5 * time.Second

	// settleTime is how long a link must have no events before its partition can count as idle. After a handover, a
	// partition with an event every second is idle at first, and a broken version would be ready before it has seen one.
	settleTime = 5 * time.Second
)

// reader receives a client's events during one run, and alone uses its links.
//
// It waits for the first event of each batch by itself, because the SDK attaches a link only while it receives. If the
// program's calls did that, a short deadline would interrupt each attempt, and hide why the hub refuses the link.
//
// A link that fails does not end the run. The member would then release the partition without waiting for the
// program's batch, and nothing would store its checkpoint.
type reader struct {
	// These never change.
	handler  context.Context
	run      *driver.Run
	client   *PartitionClient
	clients  *clients
	failures *runFailures
	hub      hub
	log      *zap.Logger

	// waiting is when the event that waits for the program's next call was enqueued. It is nil if there is none.
	waiting atomic.Pointer[time.Time]

	// Only read accesses these, or watchIdle while read waits for a link's first event.
	start    azeventhubs.StartPosition // of the next link
	after    tenure.Position           // the event that precedes it; zero if that is unknown
	attempts int                       // that have failed since a link has last worked
	backoff  *retry.Backoff
	gaps     hublink.Gaps
	seen     int64 // the number of the last event that a link has received, or that precedes the start; -1 if unknown
}

func newReader(
	handler context.Context, run *driver.Run, client *PartitionClient, all *clients, failures *runFailures,
) *reader {
	r := &reader{
		handler:  handler,
		run:      run,
		client:   client,
		clients:  all,
		failures: failures,
		hub:      all.hub,
		log:      run.Log.With(zap.String("partition", run.ID)),
		backoff:  retry.NewBackoff(100*time.Millisecond, 10*time.Second),
	}

	r.gaps = hublink.Gaps{Partition: run.ID, Query: r.hub.QueryPartitionUrgently, Log: r.log}
	r.start, r.after = client.position()
	r.seen = r.after.SequenceNumber()

	if stored := run.Stored(); r.after.IsZero() {
		r.after = stored.Position

		// The events that are missing after a reset may all have been handled before it.
		if !stored.State.Reset && !hublink.IsEarliest(r.start) {
			r.seen = stored.SequenceNumber()
		}
	}

	return r
}

// read opens one link after the other, until the handler's context is canceled or the client stops.
func (r *reader) read() {
	ctx, cancel := context.WithCancel(r.handler)
	defer cancel()
	defer context.AfterFunc(r.client.reading, cancel)()

	r.run.SetBehind(r.behind)

	// Only the handler's own context checks the clock. After a freeze, the next owner has taken the link, which is no
	// failure.
	isOver := func() bool { return r.handler.Err() != nil || r.client.reading.Err() != nil }

	for !isOver() {
		if err := r.readLink(ctx); !isOver() {
			r.linkFailed(ctx, err)
		}
	}

	// The run may go on with another client, whose reader knows nothing of these failures.
	if r.handler.Err() == nil {
		r.forgetFailures()
	}
}

// readLink opens a link, and responds to the program's calls until it fails.
func (r *reader) readLink(ctx context.Context) error {
	l, err := r.hub.newLink(r.run.ID, azeventhubs.PartitionClientOptions{
		StartPosition: r.start,
		OwnerLevel:    hublink.OwnerLevel(r.run.FencingToken, r.run.HasNonMembers()),
		Prefetch:      r.client.settings.prefetch,
	})
	if err != nil {
		return err
	}

	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()

		_ = l.Close(closing) // A link that stays attached is replaced by the next one, or ends with its connection.
	}()

	filter := &hublink.Filter{Start: r.start}

	stopWatching := background.Start(ctx, r.watchIdle)
	first, err := r.awaitEvent(ctx, l, filter)
	stopWatching()
	r.run.SetExcused(false)

	if err == nil {
		r.linkWorks()
	}

	for err == nil {
		if err = r.respond(ctx, l, filter, first); err == nil {
			first, err = r.awaitEvent(ctx, l, filter)
		}
	}

	return err
}

// awaitEvent waits for the next event that the program is to get.
//
// A deadline would cut the SDK's delays between retries short. But the SDK reconnects within this call, and the dialer
// in its example for WebSockets ties the connection to the call's context. Each deadline would then drop all links.
func (r *reader) awaitEvent(
	ctx context.Context, l link, filter *hublink.Filter,
) (*azeventhubs.ReceivedEventData, error) {
	for {
		events, err := l.ReceiveEvents(ctx, 1, nil)
		if err != nil {
			return nil, err
		}

		if events = r.unhandled(ctx, filter, events); len(events) > 0 {
			return events[0], nil
		}
	}
}

// respond waits for the program's next call, and gives it a batch that begins with first.
func (r *reader) respond(
	ctx context.Context, l link, filter *hublink.Filter, first *azeventhubs.ReceivedEventData,
) error {
	r.waiting.Store(first.EnqueuedTime)
	defer r.waiting.Store(nil)

	var call *request
	select {
	case call = <-r.client.requests:
	case <-ctx.Done():
		return ctx.Err()
	}

	rest, err := receiveRest(ctx, l, call)
	events := slices.Concat([]*azeventhubs.ReceivedEventData{first}, r.unhandled(ctx, filter, rest))

	// The client refuses a result only if this reader is about to stop. Once it is sent, the program may change it.
	r.after = r.client.positionOf(events[len(events)-1])
	r.start = hublink.StartAfter(r.after)
	call.result <- result{events: events, handler: r.handler}

	return err
}

// receiveRest returns the events of a batch after its first, until the call's context or ctx is done.
func receiveRest(ctx context.Context, l link, call *request) ([]*azeventhubs.ReceivedEventData, error) {
	if call.count == 1 {
		return nil, nil
	}

	receiving, cancel := context.WithCancel(call.ctx)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()

	events, err := l.ReceiveEvents(receiving, call.count-1, call.options)
	if receiving.Err() != nil && errors.Is(err, receiving.Err()) {
		return nil, nil
	}

	return events, err
}

// unhandled removes the events that precede the link's start, and those that the checkpoint lists as handled.
func (r *reader) unhandled(
	ctx context.Context, filter *hublink.Filter, events []*azeventhubs.ReceivedEventData,
) []*azeventhubs.ReceivedEventData {
	events, old := filter.Apply(events)
	if old > 0 {
		r.log.Warn("event hubs sent events before the requested position, dropping them",
			zap.Int("events", old), zap.String("start", hublink.Describe(filter.Start)))
	}

	for _, event := range events {
		r.reportExpired(ctx, event.SequenceNumber)
	}

	return slices.DeleteFunc(events, func(event *azeventhubs.ReceivedEventData) bool {
		return seqset.Has(r.client.handled, event.SequenceNumber)
	})
}

// reportExpired logs and counts the events that have expired between the previous event and the next.
func (r *reader) reportExpired(ctx context.Context, next int64) {
	last := r.seen
	r.seen = next

	if last < 0 || next <= last+1 {
		return
	}

	// If the process was suspended, its successor may have handled them since.
	if expired := r.gaps.Expired(ctx, last, next); r.handler.Err() == nil {
		r.clients.missed.Expired(r.log, last, expired-seqset.Count(r.client.handled, last, last+expired))
	}
}

// watchIdle finds out whether a link is silent because its partition has no events. Only then may the member become
// ready without a batch, because a link that is not attached is silent too.
func (r *reader) watchIdle(ctx context.Context) {
	for wait := settleTime; background.Pause(ctx, wait); wait = min(2*wait, time.Minute) {
		if lag, err := lagAfter(ctx, r.hub, r.run.ID, r.start, r.after, r.client.handled); err == nil && lag == 0 {
			r.linkWorks()
			r.run.SetIdle()
			r.run.SetExcused(true)

			return
		}
	}
}

func (r *reader) linkWorks() {
	r.forgetFailures()
	r.hub.LinkAccepted()
}

func (r *reader) forgetFailures() {
	if r.attempts > 0 {
		r.failures.setLink(driver.FailureReport{})
	}

	r.attempts = 0
	r.backoff.Reset()
}

// linkFailed stops the client if the program must know of an error. Otherwise it waits until the next link is due.
func (r *reader) linkFailed(ctx context.Context, err error) {
	sdkErr, _ := errors.AsType[*azeventhubs.Error](err)
	_, received := r.client.position()
	isUnauthorized := sdkErr != nil && sdkErr.Code == azeventhubs.ErrorCodeUnauthorizedAccess

	switch err = r.hub.linkFailed(ctx, err); {
	case hubclient.IsLinkOwned(err):
		// An SDK's Processor may have claimed the partition. Only a new claim can tell, so another link must wait for one.
		r.client.fail(r.client.settings.moveErr, fmt.Errorf("another reader has taken over the link; unless it is the "+
			"partition's next owner, it needs its own consumer group: %w", err))
	case isUnauthorized && !received.IsZero():
		// As with the SDK, a program may exit now, to get new credentials. It learns nothing of a link that never opens.
		r.client.fail(sdkErr, err)
	case hublink.IsForeignOffset(err) && !hublink.IsEarliest(r.start):
		// Starting over repeats events, but misses none. The SDK's Processor does the same.
		r.log.Warn("offset unknown because of geo-replication, starting at the earliest event", zap.Error(err))
		r.start = fromEarliest()
		r.after = tenure.Position{}
		r.seen = -1
	default:
		r.retryLater(ctx, r.explain(ctx, err))
	}
}

// explain adds a remedy to the error of a link.
func (r *reader) explain(ctx context.Context, err error) error {
	remedy := hublink.Remedy(err)

	switch {
	case hubclient.IsMissing(err):
		remedy = "check that the event hub and its consumer group exist"
	case hubclient.IsStartRejected(err, r.start):
		// A new hub rejects the positions of the old one. That needs no operator: this query stops the client then.
		_, _ = r.clients.queryHub(ctx)

		remedy = "the partition does not have the position in StartPositions"
		if !r.after.IsZero() {
			remedy = hublink.CheckpointRemedy(r.hub.Group(), r.run.ID)
		}
	case remedy == "":
		return fmt.Errorf("read the partition: %w", err)
	}

	// The error of Event Hubs comes last: it is long, and only the start of ours is stored.
	return fmt.Errorf("%s. (cannot read %s: %w)", remedy, hublink.Describe(r.start), err)
}

// retryLater reports a failure, and waits for a growing delay.
func (r *reader) retryLater(ctx context.Context, err error) {
	if r.client.reading.Err() != nil {
		return
	}

	r.attempts++
	r.failures.setLink(driver.FailureReport{Failures: r.attempts, Err: err})

	delay := r.backoff.Next()
	r.log.Warn("reading failed (will retry)", zap.Duration("retry_in", delay), zap.Error(err))
	_ = retry.Sleep(ctx, delay)
}

// behind returns the age of the oldest event that the program has yet to handle, for [driver.Health].SetBehind.
func (r *reader) behind() (_ time.Duration, isKnown bool) {
	oldest := r.client.currentBatch().oldest
	if oldest == nil {
		oldest = r.waiting.Load()
	}

	if oldest == nil {
		return 0, false
	}

	return max(0, time.Since(*oldest)), true
}
