package sdkadapter

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/hublink"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// PartitionClient reads one partition, with the methods of [azeventhubs.ProcessorPartitionClient]. It is safe for
// concurrent use.
type PartitionClient struct {
	// A client outlasts the runs of the member's handler, see processor_clients.go. It has three states, and only moves
	// forward:
	//
	//	State    Calls that work   Entered when
	//	reading  all               the program gets the client
	//	stopped  UpdateCheckpoint  the partition drains, the program closes the client, or its link is taken
	//	ended    none              the partition has gone, or has another client
	//
	// Between two runs, a call that would work waits.

	// These never change.
	id         string
	generation string          // of the hub that it reads
	after      tenure.Position // the checkpoint when it was created; may be zero
	handled    []seqset.Range  // events after its start that a consumer has handled, or an operator has skipped
	settings   *settings
	requests   chan *request // to the reader of the current run
	changed    chan struct{} // tells the handler of a pending checkpoint, or the end of a batch
	closed     chan struct{}
	work       *workTimer

	// reading is canceled when the client stops, with the error for ReceiveEvents. storing is canceled when it ends, with
	// the reason.
	reading, storing  context.Context
	stop, stopStoring context.CancelCauseFunc

	// These are mutexes, which the program's calls hold while they wait.
	receiving, checkpointing chan struct{}

	mu       sync.Mutex
	run      *driver.Run               // the latest run, which may be over
	start    azeventhubs.StartPosition // of the next run's link
	received tenure.Position           // the last event that the program has got; zero if there is none
	hasAsked bool                      // it has called ReceiveEvents
	batch    batch                     // zero once the program is done with it
	pending  *checkpoint               // is yet to be stored; may be nil
	sent     driver.Progress           // the run's latest write, whose outcome may be unknown, or else its start
	linkErr  error                     // why a link has stopped the client; may be nil
	reopenAt time.Time                 // what follows a closed client waits until then, see outcome
}

// newPartitionClient returns a client that continues after the run's checkpoint, in a generation of the hub.
func newPartitionClient(run *driver.Run, generation string, s *settings) *PartitionClient {
	stored := run.Stored()
	c := &PartitionClient{
		id:            run.ID,
		generation:    generation,
		after:         stored.Position,
		settings:      s,
		requests:      make(chan *request),
		changed:       make(chan struct{}, 1),
		closed:        make(chan struct{}),
		work:          &workTimer{run: run, stallLimit: s.member.StallLimit},
		receiving:     make(chan struct{}, 1),
		checkpointing: make(chan struct{}, 1),
		run:           run,
		start:         s.starts.after(run.ID, stored.Position, generation),
		sent:          stored,
	}

	// In a new hub, these numbers belong to other events.
	if !areOtherHubs(stored.Generation(), generation) {
		c.handled = stored.HandledAhead()
	}

	c.reading, c.stop = context.WithCancelCause(context.Background())
	c.storing, c.stopStoring = context.WithCancelCause(context.Background())

	return c
}

// request is a call of ReceiveEvents.
type request struct {
	ctx     context.Context
	count   int
	options *azeventhubs.ReceiveEventsOptions
	result  chan result // has room for one
}

// result has the events for a request, of which there is at least one.
type result struct {
	events []*azeventhubs.ReceivedEventData

	// handler is the context of the run that has received them. Its Err method checks the lease's clock.
	handler context.Context
}

// PartitionID returns the partition's ID.
func (c *PartitionClient) PartitionID() string { return c.id }

// ReceiveEvents waits until it has count events, or ctx is done. As in the SDK, it returns ctx's error only if it has
// no events.
//
// It returns no events while the lease is in doubt, and keeps waiting. If the link fails, the SDK retries as its
// RetryOptions say, and then the Processor logs that, and opens another. So apart from ctx's, it has two errors, which
// are both an [azeventhubs.Error]. Close the client after either:
//
//   - [azeventhubs.ErrorCodeOwnershipLost] is normal: the partition moves, is paused or restarts, or Run is canceled.
//     The program can still checkpoint. The next owner waits until the client is closed, for at most the drain timeout.
//   - [azeventhubs.ErrorCodeUnauthorizedAccess]: Event Hubs no longer accepts the program's credentials.
func (c *PartitionClient) ReceiveEvents(
	ctx context.Context, count int, options *azeventhubs.ReceiveEventsOptions,
) ([]*azeventhubs.ReceivedEventData, error) {
	if count < 1 || (c.settings.prefetch < 0 && count > hublink.MaxCredit) {
		return nil, &tenure.ArgumentError{
			Field: "count", Value: strconv.Itoa(count), Want: "1 or more, and at most 5000 if Prefetch is negative",
		}
	}

	defer c.work.pause()()

	// If two calls overlapped, the later could return its events, and the earlier drop them at the end of a run.
	if !send(ctx, c.receiving, struct{}{}, nil) {
		return nil, ctx.Err()
	}

	defer func() { <-c.receiving }()

	// The program would not ask for more if it had failed.
	if run, hadBatch := c.finishBatch(); hadBatch {
		run.Succeeded()
		c.notify()
	}

	r := &request{ctx: ctx, count: count, options: options, result: make(chan result, 1)}
	for c.reading.Err() == nil && send(ctx, c.requests, r, c.reading.Done()) {
		// The reader honors ctx. If we left first, the events that it has collected would be lost.
		select {
		case got := <-r.result:
			if c.accept(got) {
				return got.events, nil
			}
		case <-c.reading.Done():
		}
	}

	if c.reading.Err() != nil {
		return nil, context.Cause(c.reading)
	}

	return nil, ctx.Err()
}

// send sends a value, unless ctx is done or stopped is closed first. If it need not wait, it sends even if ctx is done.
func send[T any](ctx context.Context, to chan<- T, value T, stopped <-chan struct{}) bool {
	select {
	case to <- value:
		return true
	default:
	}

	select {
	case to <- value:
		return true
	case <-ctx.Done():
	case <-stopped:
	}

	return false
}

// accept reports whether the program gets a result. If not, it has not seen these events, so the next link or the next
// owner reads them without repeating any.
func (c *PartitionClient) accept(got result) bool {
	// The next run reads c.start under the same lock, and only after this one was canceled.
	c.mu.Lock()
	defer c.mu.Unlock()

	if got.handler.Err() != nil || c.reading.Err() != nil {
		return false
	}

	c.received = c.positionOf(got.events[len(got.events)-1])
	c.start = hublink.StartAfter(c.received)
	c.batch = batch{isOpen: true, oldest: got.events[0].EnqueuedTime}

	return true
}

// batch describes the events that ReceiveEvents has last returned.
type batch struct {
	isOpen bool       // the program has neither checkpointed the last one, nor asked for more
	oldest *time.Time // when the first one was enqueued; may be nil
}

// finishBatch takes note that the program asks for events, and so is done with its batch.
func (c *PartitionClient) finishBatch() (_ *driver.Run, hadBatch bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	hadBatch = c.batch.isOpen
	c.batch = batch{}
	c.hasAsked = true

	return c.run, hadBatch
}

// hasWaitedInVain reports whether the program has asked for events, and has never got any.
func (c *PartitionClient) hasWaitedInVain() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.hasAsked && c.received.IsZero()
}

func (c *PartitionClient) currentBatch() batch {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.batch
}

func (c *PartitionClient) notify() {
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

// Close lets the partition move. If it stays, the Processor hands out another client after its UpdateInterval, which
// starts at the checkpoint. Close does not wait, and always returns nil.
func (c *PartitionClient) Close(context.Context) error {
	c.work.pause()

	c.mu.Lock()
	defer c.mu.Unlock()

	// The program has probably failed, and may do so again at the same event.
	if c.reading.Err() == nil {
		c.reopenAt = time.Now().Add(c.settings.reopenDelay)
		c.stop(errClosed)
	}

	if !isDone(c.closed) {
		close(c.closed)
	}

	return nil
}

// move stops the client, because its partition moves or restarts.
func (c *PartitionClient) move() { c.stop(c.settings.moveErr) }

// lossDelay is how long the member may need to learn that it has lost a partition whose link was taken. "tenure
// checkpoint reset --force" takes the link just before the partition, which is no failure.
const lossDelay = 2 * time.Second

// fail stops the client because of its link. The program gets programErr, and the run fails with linkErr, unless it
// ends anyway within lossDelay.
func (c *PartitionClient) fail(programErr, linkErr error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.linkErr = linkErr
	c.reopenAt = time.Now().Add(lossDelay)
	c.stop(programErr)
}

// end makes all further calls fail.
func (c *PartitionClient) end(reason error) {
	c.move()
	c.stopStoring(reason)
}

// outcome returns what follows a client that is closed, and when: the failure of the run, or else another client.
func (c *PartitionClient) outcome() (reopenAt time.Time, linkErr error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.reopenAt, c.linkErr
}

// resume moves the client to a new run. It reports false if the client has ended, or if another owner or an operator
// has written the checkpoint since the previous run.
func (c *PartitionClient) resume(run *driver.Run) bool {
	found := run.Stored()

	c.mu.Lock()
	isExpected := found == c.run.Stored() || found == c.sent

	// An operator who writes the same position again wants the events after it repeated.
	isOwn := run.Found.OwnerID == run.Ownership.OwnerID
	isRewritten := !isOwn && !run.Found.LastModifiedTime.Equal(c.run.Found.LastModifiedTime)

	canResume := isExpected && !isRewritten && c.storing.Err() == nil
	if canResume {
		c.run = run
		c.sent = found
	}

	c.mu.Unlock()

	if canResume {
		c.work.moveTo(run)
	}

	return canResume
}

// position returns where the next link starts, and the last event that the program has got, if any.
func (c *PartitionClient) position() (start azeventhubs.StartPosition, received tenure.Position) {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.start, c.received
}

func (c *PartitionClient) positionOf(event *azeventhubs.ReceivedEventData) tenure.Position {
	return tenure.At(event.SequenceNumber).WithOffset(event.Offset).WithGeneration(c.generation)
}

func isDone(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}
