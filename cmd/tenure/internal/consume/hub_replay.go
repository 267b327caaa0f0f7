package consume

import (
	"cmp"
	"context"
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
)

// minSettleTime is the minimum time that a pipe's reader must stay alive after reading the last event.
const minSettleTime = 2 * time.Second

// Replay prints skipped events in the format of "tenure consume". It calls handled for each event once the pipe's
// reader has handled it, and missing, with the reason, for each event that it cannot print.
//
// A program that reads the next event has handled the previous one, so Replay writes one event at a time. The last
// event has no successor. It counts as handled if the program stays alive for twice as long as its slowest event took,
// and for at least [minSettleTime]. If the output is not a pipe, an event counts as handled once it is written.
func (c *Client) Replay(
	ctx context.Context, to io.Writer, events []groups.SkippedEvent, handled func(groups.SkippedEvent) error,
	missing func(event groups.SkippedEvent, why string),
) error {
	reading, closed := context.WithCancel(ctx)
	defer closed()

	out := newOutput(to, c.log, closed)
	defer out.watchPipe()()

	settleTime := minSettleTime

	var last *groups.SkippedEvent // read, but possibly not yet handled
	var readAt time.Time
	for _, skipped := range events {
		found, why, err := c.read(ctx, skipped)
		if err != nil {
			return err
		}

		if why != "" {
			missing(skipped, why)
			continue
		}

		before := out.written.Load()
		printErr := out.printEvents(ctx, 1, func(int) *event { return found })

		// If the reader closes the pipe right after reading the event, printing fails. But the empty pipe still shows that
		// it has read this event, and so has handled the previous one.
		isWritten := out.written.Load() > before
		isRead := printErr == nil || (isWritten && out.unread() == 0)
		if last != nil && isRead {
			settleTime = max(settleTime, 2*time.Since(readAt))
			if err := handled(*last); err != nil {
				return err
			}
		}

		if printErr != nil {
			return endedEarly(printErr)
		}

		last = &skipped
		readAt = time.Now()
	}

	if last == nil {
		return nil
	}

	if out.pipe != nil && !background.Pause(reading, settleTime) {
		return endedEarly(cmp.Or(out.failure(), context.Cause(ctx)))
	}

	return handled(*last)
}

// endedEarly converts EPIPE to a [problem.Error]. It leaves Err unset so that the command reports a failure.
func endedEarly(err error) error {
	if !errors.Is(err, syscall.EPIPE) {
		return err
	}

	return &problem.Error{
		What: "the program that reads the events has ended before it has handled all of them",
		Do:   "The other events keep their records. To print them again, repeat the command.",
	}
}

// read fetches a skipped event. If the hub no longer has it, why holds the reason.
func (c *Client) read(ctx context.Context, skipped groups.SkippedEvent) (_ *event, why string, err error) {
	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	if skipped.Stream != "" && skipped.Stream != c.Generation() {
		return nil, "belongs to an earlier event hub of the same name", nil
	}

	const expired = "no longer exists in the event hub"
	properties, err := c.GetPartitionProperties(ctx, skipped.PartitionID, nil)
	switch {
	case err != nil:
		return nil, "", c.explain(err)
	case skipped.SequenceNumber < properties.BeginningSequenceNumber,
		skipped.SequenceNumber > properties.LastEnqueuedSequenceNumber:
		return nil, expired, nil
	}

	found, err := c.receiveOne(ctx, skipped.PartitionID, azeventhubs.StartPosition{
		SequenceNumber: &skipped.SequenceNumber, Inclusive: true,
	})

	switch {
	case err != nil:
		return nil, "", err
	case found.SequenceNumber != skipped.SequenceNumber:
		// Compaction has removed it.
		return nil, expired, nil
	}

	return hubEvent(skipped.PartitionID, found), "", nil
}
