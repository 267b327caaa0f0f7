package eventhubs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// pageWait is how long a page waits for events that are already in flight. Without it, pages are small, and each event
	// costs more CPU time.
	pageWait = 5 * time.Millisecond

	// minPage is the page size that justifies that wait. With a larger limit, the page is filled halfway, so that the
	// service keeps sending while it is processed.
	minPage = 300

	// creditLimit is the maximum number of events per request that the SDK allows when prefetching is disabled.
	creditLimit = 5000
)

// link receives the events of a partition. It never requests more events than its reader's limit.
type link struct {
	reader    *reader
	sdk       *azeventhubs.ConsumerClient
	receiver  *azeventhubs.PartitionClient
	requested int // events that may be in flight

	purpose  string      // for package authfail
	accepted *time.Timer // nil once the link has delivered an event
}

func (r *reader) openLink() (*link, error) {
	group := r.Group()
	level := r.ownerLevel()
	l := &link{
		reader: r, sdk: r.client.SDK(),
		purpose: "reading event hub " + group.Namespace + "/" + group.Stream,
	}

	var err error
	l.receiver, err = l.sdk.NewPartitionClient(r.partition.ID, &azeventhubs.PartitionClientOptions{
		StartPosition: r.start, OwnerLevel: level, Prefetch: -1,
	})

	if err != nil {
		return nil, fmt.Errorf("create the partition client: %w", err)
	}

	r.partition.Logger().Debug("opening the link",
		zap.String("start", describe(r.start)), zap.Int64p("owner_level", level))
	l.accepted = time.AfterFunc(hubclient.LinkAcceptedAfter, func() { r.client.AuthFailures.Accepted(l.purpose) })
	return l, nil
}

// ownerLevel returns the owner level for a new link, or nil for none. While the group includes an SDK Processor, it
// returns the Processor's level, because the Processor could not take over a link with a higher one.
func (r *reader) ownerLevel() *int64 {
	switch {
	case r.partition.FencingToken == 0:
		return nil
	case r.partition.HasOutsideOwners():
		return new(int64(0))
	}

	return new(r.partition.FencingToken)
}

// receive waits for an event, requests up to limit, and returns those that arrive at the same time.
//
// Only the first of the three calls may open the link, because the SDK must not be interrupted while it does.
func (l *link) receive(ctx context.Context, limit int) ([]*azeventhubs.ReceivedEventData, error) {
	events, err := l.awaitEvent(ctx)
	if err != nil {
		return nil, l.reader.client.Renew(ctx, l.sdk, l.purpose, err)
	}

	if l.accepted != nil {
		l.accepted.Reset(0)
		l.accepted = nil
	}

	if limit = min(limit, creditLimit); limit <= len(events) {
		return events, nil
	}

	immediately, cancel := context.WithCancel(ctx)
	cancel()
	more, err := l.take(immediately, limit-len(events))
	events = append(events, more...)
	wanted := max(min(limit, minPage), limit/2)
	if err != nil && !errors.Is(err, context.Canceled) || len(events) >= wanted {
		// If the link has failed, the next call returns the error.
		return events, nil
	}

	briefly, cancel := context.WithTimeout(ctx, pageWait)
	defer cancel()

	more, _ = l.take(briefly, wanted-len(events))
	return append(events, more...), nil
}

// awaitEvent waits for one event, unless the link turns out to be silent.
func (l *link) awaitEvent(ctx context.Context) ([]*azeventhubs.ReceivedEventData, error) {
	waiting, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)

	watching.Go(func() {
		if l.reader.awaitSilence(waiting) {
			cancel(errSilent)
		}
	})

	events, err := l.take(waiting, 1)
	switch {
	case err != nil && errors.Is(context.Cause(waiting), errSilent):
		return nil, errSilent
	case err != nil:
		return nil, fmt.Errorf("receive: %w", err)
	}

	return events, nil
}

// awaitSilence reports whether the link stayed silent for a whole SilenceLimit while the hub had more events. It
// returns false if ctx is canceled first.
func (r *reader) awaitSilence(ctx context.Context) bool {
	if !r.last.HasSequenceNumber() && !isSet(r.start.Earliest) {
		// The next event may be in the distant future.
		return false
	}

	for behind := false; retry.Sleep(ctx, r.options.SilenceLimit) == nil; {
		if behind {
			return true
		}

		properties, err := r.client.PartitionProperties(ctx, r.partition.ID, time.Now().Add(-r.options.SilenceLimit))
		behind = err == nil && hubclient.LagAfter(properties, r.generation, r.last, nil) > 0
	}

	return false
}

// take raises the link's credit to at least the given number of events, and waits for them until ctx is canceled. If
// ctx is already canceled, it returns the events that have arrived.
func (l *link) take(ctx context.Context, most int) ([]*azeventhubs.ReceivedEventData, error) {
	l.requested = max(l.requested, most)
	events, err := l.receiver.ReceiveEvents(ctx, most, nil)
	l.requested -= len(events)
	return events, err //nolint:wrapcheck // awaitEvent adds the context.
}

func (l *link) close() error {
	if l.accepted != nil {
		l.accepted.Stop()
	}

	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()

	if err := l.receiver.Close(ctx); err != nil {
		return fmt.Errorf("close the link: %w", err)
	}

	return nil
}
