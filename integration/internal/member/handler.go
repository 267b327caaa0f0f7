package member

import (
	"cmp"
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// handlerRun is one run of a partition's handler.
type handlerRun struct {
	*actor

	p     *balancer.Partition
	first int64 // first event of the run
	next  int64 // next event
}

// handler is the handler of all partitions.
func (a *actor) handler(ctx context.Context, p *balancer.Partition) error {
	first := p.Position().SequenceNumber() + 1
	r := &handlerRun{actor: a, p: p, first: first, next: first}
	if a.config.NoDrainOneIn > 0 && a.randomInt(a.config.NoDrainOneIn) == 0 {
		ctx = p.Owned()
	}
	if a.config.IgnoreContext {
		var stop func()
		ctx, stop = onlyDrains(ctx)
		defer stop()
	}
	r.report(Report{Kind: Started, Sequence: r.next})
	err := r.handle(ctx)
	r.report(Report{Kind: Returned, Sequence: r.next - 1, Outcome: outcome(err)})
	return err
}

// onlyDrains returns a context that is canceled only by a drain.
func onlyDrains(ctx context.Context) (deaf context.Context, stop func()) {
	deaf, cancel := context.WithCancel(context.WithoutCancel(ctx))
	unregister := context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), balancer.ErrDraining) {
			cancel()
		}
	})
	return deaf, func() {
		unregister()
		cancel()
	}
}

func (r *handlerRun) report(report Report) {
	report.Partition, report.Fence = r.p.ID(), r.p.FencingToken()
	r.actor.report(report)
}

// handle handles events until the handler must stop.
func (r *handlerRun) handle(ctx context.Context) error {
	for r.await(ctx) {
		if r.Pause != nil {
			r.Pause()
		}
		began, trusted := r.Now(), r.trustedUntil()
		if ctx.Err() != nil {
			break
		}
		if err := r.maybeFail(); err != nil {
			return err
		}
		trusted = max(trusted, r.trustedUntil()) // The lease may have been renewed since.
		work(r.config.Stream.Work)
		trusted = max(trusted, r.trustedUntil())
		r.report(Report{Kind: Handled, Sequence: r.next, Began: began, Trusted: trusted})
		r.p.Mark(tenure.At(r.next))
		r.next++
		if r.next%r.config.CheckpointEvery == 0 {
			if err := r.checkpoint(); err != nil && !r.config.IgnoreContext {
				break
			}
		}
	}
	switch {
	case r.next == r.first:
		return nil
	case r.p.Owned().Err() != nil:
		return r.checkpointLate()
	}
	r.report(Report{Kind: Finished, Sequence: r.next - 1})
	return nil
}

// checkpoint writes a checkpoint, and sometimes reads it back from etcd.
func (r *handlerRun) checkpoint() error {
	began, last := r.Now(), r.next-1
	err := r.p.Checkpoint(tenure.At(last))
	r.report(Report{Kind: Checkpointed, Sequence: last, Began: began, Outcome: outcome(err)})
	if err != nil || r.config.ReadBackOneIn == 0 || r.randomInt(r.config.ReadBackOneIn) > 0 {
		return err
	}
	began = r.Now()
	ctx, cancel := context.WithTimeout(r.p.Owned(), readTimeout)
	defer cancel()
	if found, err := r.readCheckpoint(ctx, r.p.ID()); err == nil {
		r.report(Report{Kind: ReadBack, Sequence: last, Began: began, Found: found})
	}
	return nil
}

var errFailed = errors.New("random failure of the test's handler")

// maybeFail fails or panics at random, or as a command has requested.
func (r *handlerRun) maybeFail() error {
	if r.Fail != nil {
		return r.Fail(r.p.ID(), r.next-r.first)
	}
	switch r.failureMode.Load() {
	case NeverFail:
		return nil
	case FailAll:
		return errFailed
	case FailHalf:
		if even := r.p.ID()[len(r.p.ID())-1]%2 == 0; even && r.next >= r.first+r.config.CheckpointEvery {
			return errFailed
		}
	}
	switch n := r.config.FailOneIn; {
	case n == 0 || r.randomInt(n) > 0:
		return nil
	case r.randomInt(2) == 0:
		panic(errFailed)
	}
	return errFailed
}

// await waits for the next event. It returns false if the handler must stop instead.
func (r *handlerRun) await(ctx context.Context) bool {
	var due <-chan time.Time
	if stream := r.config.Stream; stream.Every > 0 {
		timer := time.NewTimer(stream.at(r.p.ID(), r.next) - r.Now())
		defer timer.Stop()
		due = timer.C
	}
	select {
	case <-r.noMoreEvents:
		due = nil
	default:
	}
	select {
	case <-due:
		return true
	case <-ctx.Done():
		return false
	}
}

// readTimeout limits a handler's own reads from etcd. It is short enough to return within the stop timeout.
const readTimeout = 100 * time.Millisecond

// checkpointLate tries to write a checkpoint after ownership was lost, as a paused handler would. The member rejects it
// locally, so the outcome is known only once etcd has rejected the fence too.
func (r *handlerRun) checkpointLate() error {
	result := outcome(r.p.Checkpoint(tenure.At(r.next - 1)))
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(r.config.LateTimeout, readTimeout))
	defer cancel()
	fenced, err := r.Client.Txn(ctx).If(r.p.Fence()).Then(clientv3.OpGet(r.checkpointKey(r.p.ID()))).Commit()
	if result == OutcomeLost && (err != nil || fenced.Succeeded) {
		result = OutcomeUnknown
	}
	r.report(Report{Kind: LateCheckpoint, Sequence: r.next - 1, Outcome: result})
	return context.Cause(r.p.Owned())
}

// Outcomes in reports. Unexpected errors are reported with their text.
const (
	OutcomeLost     = "ownership lost"
	OutcomeConflict = "conflict"
	OutcomeUnknown  = "unknown"
)

func outcome(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, tenure.ErrOutcomeUnknown), errors.Is(err, context.DeadlineExceeded), errors.Is(err, errStopped):
		return OutcomeUnknown
	case errors.Is(err, tenure.ErrOwnershipLost):
		return OutcomeLost
	case errors.Is(err, tenure.ErrCheckpointConflict):
		return OutcomeConflict
	}
	return err.Error()
}

// errStopped is the cancellation cause when the test stops the member or caller.
var errStopped = errors.New("stopped by the test")

// maxReadingTime is the maximum time between readings of two clocks that count as simultaneous.
const maxReadingTime = 100 * time.Microsecond

// trustedUntil returns when trust expires, on the clock of Now. It retries if the process was paused between reading
// the two clocks.
func (r *handlerRun) trustedUntil() time.Duration {
	for {
		before := r.Now()
		remaining := r.p.LeaseRemaining()
		if r.Now()-before < maxReadingTime {
			return before + time.Duration(float64(remaining)/r.config.clockRate())
		}
	}
}

// work simulates the handling of an event, which does not check the context.
func work(d time.Duration) {
	if d > 0 {
		<-time.After(d)
	}
}
