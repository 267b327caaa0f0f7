package consumer

import (
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// A delivery marks its progress after each successful call. The member stores the marks every CheckpointInterval and
// with the release. A mark is a function, because the list of handled events is worth computing only when it is
// written.
//
// The delivery writes a checkpoint itself only if that cannot wait: CheckpointCount events after the stored one, for
// the reader's start position, after some failures (see [delivery.prepareOperator]), and for a skip. Further attempts
// of the same event are stored like marks.

// progressState is how far a delivery has come, and how much of that is stored. delivery.mu guards it.
type progressState struct {
	// Counts of this delivery's events. The first includes the second.
	handled int // their calls have succeeded, or they and all earlier ones are acknowledged
	covered int // a checkpoint is known to cover them; stored marks count only from [delivery.saveIfDue] on

	stored driver.Progress // the last checkpoint that did not come from a mark

	// The latest mark that the member has evaluated, and the events that it covers. It may never be stored.
	marked       driver.Progress
	markedCovers int

	mustSave   bool // a checkpoint must be written before the next call
	hasNewPage bool // the filler has added a page since the loop's last step
}

// uncovered returns the number of handled events that a crash might repeat.
func (p *progressState) uncovered() int { return p.handled - p.covered }

// taskState is whether the delivery's task is running. [delivery.beginTask] has both transitions: from taskNone to one
// of the others, and back when the task returns.
type taskState uint8

const (
	taskNone      taskState = iota
	taskShared              // calls may start while it runs
	taskExclusive           // no call may start until it returns
)

// markSuccess has the progress after a success stored in the background.
func (d *delivery[T]) markSuccess() {
	d.run.Mark(d.progressFunc)
	d.run.Succeeded()
}

// markChange has any other change stored in the background, such as a failed attempt. It is no success, or a member
// whose calls all fail would be ready.
func (d *delivery[T]) markChange() {
	// If the machine was suspended for longer than the lease, a call may look as if it had failed or stalled. Err reads
	// the trust clock and then cancels the context, so that the member ignores the mark.
	_ = d.owned.Err()

	d.run.Mark(d.progressFunc)
}

// safeProgress returns the progress that is safe to checkpoint now. It is the function of each mark.
func (d *delivery[T]) safeProgress() driver.Progress {
	at, covers := d.capture(func() {})

	d.mu.Lock()
	defer d.mu.Unlock()

	d.progress.marked = at
	d.progress.markedCovers = covers
	return at
}

// capture calls prepare under d.mu. It returns the progress that is then safe to checkpoint, and the number of events
// that it covers.
func (d *delivery[T]) capture(prepare func()) (at driver.Progress, covers int) {
	d.mu.Lock()
	prepare()
	at = d.current()
	covers = d.progress.handled

	if d.schedule == nil {
		d.mu.Unlock()
		return at, covers
	}

	omitsRetries := d.schedule.OmitsRetries()
	lastEvent := d.lastEvent(at.Position)
	stored := d.progress.stored
	d.mu.Unlock()

	at.State.Ahead = d.fitList(at.State.Ahead)
	if omitsRetries {
		d.log.Warn("checkpoint has no room for all failing events, a move would forget some attempts and delays")
	}

	if d.ledger == nil {
		return at, covers
	}

	// The ledger's record is read after the position. In the other order, a call could succeed in between, and the
	// checkpoint would cover events that its summary lacks. If a restore then lost them, no owner would notice.
	summary, err := d.summarizer.summarize(at.Position, lastEvent)
	if err != nil {
		d.run.Abort(err)
		return stored, 0
	}

	at.State.Ledger = summary
	return at, covers
}

// fitList returns as much of a list as a checkpoint can hold. Calls wait long before that, but skips, rewinds and gaps
// between pages add ranges too.
func (d *delivery[T]) fitList(list string) string {
	fitted, wasCut := seqset.Cut(list)
	if wasCut {
		d.log.Warn("checkpoint has no room for all handled events, the newest may repeat")
	}

	return fitted
}

// current returns the scheduler's progress, without a ledger's summary. The caller holds d.mu.
func (d *delivery[T]) current() driver.Progress {
	// The ledger could not be opened or resumed, so the delivery has not begun.
	if d.schedule == nil {
		return d.start
	}

	// The scheduler holds back calls while the list is full, and measures the list only below. If it has shrunk, the
	// loop must wake up to start them.
	if d.schedule.IsListFull() {
		signal(d.changed)
	}

	at, list := d.schedule.Checkpoint()
	if d.window.size() > 0 {
		at = d.window.before
		list = driver.ListAfter(at, d.window.ahead)
	}

	state := tenure.CheckpointState{
		Ahead: list, Retries: d.schedule.Retries(), Blocked: d.readiness.isBlocked,
		Skips: d.skipsUpTo(at.SequenceNumber()), SkipLimit: d.failures.skipLimit,
	}

	return driver.Progress{Position: at, State: state}
}

// isSaveDue reports whether enough events were handled for a checkpoint. The caller holds d.mu.
func (d *delivery[T]) isSaveDue() bool {
	uncovered := d.progress.uncovered()
	limit := d.options.CheckpointCount
	ready, inCalls := d.schedule.Ready()

	switch {
	case uncovered == 0:
		return false
	case d.options.Concurrency > 1:
		// The checkpoint starts early, so that the calls can use the last quarter of the limit while it is written. If
		// slow calls have more than that, the other keys reach the limit sooner, and only a checkpoint lets them continue.
		return uncovered >= limit-max(limit/4, inCalls)
	}

	// With a limit of 1,000 and batches of 300, the fourth batch would be cut to 100. So we save after the third.
	nextCall := max(1, min(d.maxCall, ready))

	return uncovered+nextCall > limit
}

// beginTask starts the task that is due, if any. The caller holds d.mu.
func (d *delivery[T]) beginTask(now time.Time, isEnding bool) {
	if d.calls.task != taskNone || d.phase == phaseHalted {
		return
	}

	// Err takes a system call, so it comes last: most steps of the loop have no task.
	task, state := d.dueTask(now, isEnding)
	if state == taskNone || d.owned.Err() != nil {
		return
	}

	d.progress.mustSave = false
	d.calls.task = state
	d.spawn(task, func() { d.calls.task = taskNone })
}

// dueTask returns the most urgent task, and the state while it runs, or taskNone. The caller holds d.mu.
func (d *delivery[T]) dueTask(now time.Time, isEnding bool) (func() error, taskState) {
	switch {
	case d.progress.mustSave:
		return d.save, taskExclusive

	case isEnding:
		// No checkpoint is needed, because the member writes the last one together with the release.

	case len(d.window.skipRecords) > 0:
		return d.forgetSkips, taskExclusive

	case d.window.isSkipDue():
		return d.skipRejected, taskExclusive

	case d.isSaveDue():
		return d.saveIfDue, taskShared

	case d.isUndecodableDue():
		return d.undecodableFailed, taskShared

	case d.isVerifyDue(now):
		return d.verify, taskExclusive
	}

	return nil, taskNone
}

// saveIfDue is save, unless the member has stored a mark that covers enough events. Otherwise a partition with 1,000
// events a second would write after each 10,000, although it is never more than 5,000 ahead of its checkpoint.
func (d *delivery[T]) saveIfDue() error {
	acknowledged := d.run.Stored()

	// A mark counts only if etcd has acknowledged the same content. If its write is still in flight, or has an unknown
	// outcome, a crash may repeat its events. save then waits for that write, or fails with it.
	d.mu.Lock()
	if d.progress.marked == acknowledged {
		d.progress.covered = max(d.progress.covered, d.progress.markedCovers)
	}

	isDue := d.isSaveDue()
	d.mu.Unlock()

	if !isDue {
		return nil
	}

	return d.save()
}

// save writes a checkpoint, unless the checkpoint would be unchanged.
func (d *delivery[T]) save() error {
	at, covers := d.capture(func() {})

	// Even if there is nothing to write, the events must count as covered, or the next save would be due immediately.
	d.mu.Lock()
	isNeedless := at.IsZero() || at == d.progress.stored || d.schedule == nil
	if isNeedless {
		d.progress.covered = max(d.progress.covered, covers)
	}

	d.mu.Unlock()

	if isNeedless {
		return nil
	}

	return d.write(func() {}, d.run.Flush)
}

// checkpoint writes a checkpoint and ops in one transaction. It calls prepare under d.mu, while no other checkpoint is
// being written. After an error, the member writes no more checkpoints for this ownership.
func (d *delivery[T]) checkpoint(prepare func(), ops ...clientv3.Op) error {
	return d.write(prepare, func(at func() driver.Progress) error { return d.run.Store(at, ops...) })
}

// write passes the progress after prepare to send, and records what is then stored.
func (d *delivery[T]) write(prepare func(), send func(at func() driver.Progress) error) error {
	var at driver.Progress
	var covers int
	err := send(func() driver.Progress {
		at, covers = d.capture(prepare)
		return at
	})
	if err != nil {
		return fmt.Errorf("write a checkpoint: %w", err)
	}

	d.log.Debug("checkpoint written", positionField(at.Position))

	d.mu.Lock()
	defer d.mu.Unlock()

	d.progress.stored = at
	d.progress.covered = max(d.progress.covered, covers)
	return nil
}
