package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/validate"
)

// Error lists the permanently failed parts. All other parts are done. See [Options].RetryFailed.
type Error struct {
	Parts  int               // number of parts in the job
	Failed map[string]string // first line of the last error, by part ID
}

// Error names the first ten failed parts with their errors.
func (e *Error) Error() string {
	parts := slices.Sorted(maps.Keys(e.Failed))
	for i, part := range parts {
		parts[i] = part + " (" + strings.TrimSpace(e.Failed[part]) + ")"
	}

	return fmt.Sprintf("%d of %d parts have failed: %s", len(parts), e.Parts, someOf(parts))
}

// stoppedError means that Run's context was canceled before the job ended.
type stoppedError struct {
	cause error
	parts int
	left  []string // empty if unknown
}

func (e *stoppedError) Error() string {
	text := "stopped before the job was done"
	if len(e.left) > 0 {
		text += fmt.Sprintf(", %d of %d parts left (%s)", len(e.left), e.parts, someOf(e.left))
	}

	if !errors.Is(e.cause, context.Canceled) {
		text += ": " + e.cause.Error()
	}

	return text
}

func (e *stoppedError) Unwrap() error { return e.cause }

// someOf joins the first ten texts, and appends a count of the rest.
func someOf(texts []string) string {
	const most = 10
	if more := len(texts) - most; more > 0 {
		texts = append(slices.Clip(texts[:most]), fmt.Sprintf("and %d more", more))
	}

	return strings.Join(texts, "; ")
}

// status is the state of the job's parts in etcd.
type status struct {
	group      *groups.Snapshot
	parts      []string
	done, open []string
	failed     map[string]string
}

// read returns the job's status, and adopts the parts in the group's list. A source may omit a part because another
// process has started it, and only that list reliably shows such parts.
func (j *Job) read(ctx context.Context, records *groups.Store) (status, error) {
	group := records.NewReader(j.group)
	if _, err := group.Read(ctx); err != nil {
		return status{}, fmt.Errorf("read which parts are done: %w", err)
	}

	// A job reads this before it joins, and might then retry parts in a group that it must leave alone.
	if group.LaterFormat != nil {
		return status{}, group.LaterFormat
	}

	parts := j.addParts(group.Controls.Partitions)

	found := status{group: group.Snapshot, parts: parts, failed: make(map[string]string)}
	for _, id := range found.parts {
		switch control, finished := group.Controls.Finished[id]; {
		case !finished:
			found.open = append(found.open, id)
		case !control.Failed:
			found.done = append(found.done, id)
		default:
			found.failed[id], _, _ = strings.Cut(control.Error, "\n")
		}
	}

	return found, nil
}

// exhausted reports whether the job has ended. The member calls it when the planner has nothing left to assign, and the
// source lists nothing new. Only the group's records show whether parts have failed permanently, and whether an
// operator has retried them.
func (j *Job) exhausted(ctx context.Context, records *groups.Store) (bool, error) {
	found, err := j.read(ctx, records)
	if err != nil {
		return false, err
	}

	return j.conclude(ctx, records, found)
}

// conclude sets the job's result, unless parts are open or have to be reopened.
func (j *Job) conclude(ctx context.Context, records *groups.Store, found status) (ended bool, err error) {
	open := len(found.open) > 0
	if !open {
		open, err = j.reopenUndone(ctx, records, found.group, found.done)
	}

	ended, err = j.setResult(ctx, found, open, err)
	if _, result := j.outcome(); ended && result == nil {
		j.logDone(len(found.parts))
	}

	return ended, err
}

// setResult is the part of conclude that needs the mutex. open and err are the outcome of its check.
func (j *Job) setResult(ctx context.Context, found status, open bool, err error) (ended bool, _ error) {
	j.mu.Lock()
	defer j.mu.Unlock()

	// If a ledger keeps failing, the job ends with that error. A check that was merely canceled does not count.
	checkErr, isFromLedger := errors.AsType[*ledgerError](err)
	hasCheckFailed := isFromLedger && ctx.Err() == nil
	if hasCheckFailed && j.isLastCheck(checkErr) {
		j.ended = true
		j.result = err
		return true, nil
	}

	if err != nil {
		return false, err
	}

	if open {
		j.wasDone = false
		j.failedChecks = 0
		return false, nil
	}

	j.ended = true
	if len(found.failed) > 0 {
		j.result = fmt.Errorf(`%w; to retry them, run again with Options.RetryFailed or use "tenure partition retry"`,
			&Error{Parts: len(found.parts), Failed: found.failed})
	}

	return true, nil
}

// logDone logs without the mutex. Otherwise a log that blocks would also block the source and the health checks.
func (j *Job) logDone(parts int) {
	j.mu.Lock()
	wasDone := j.wasDone
	doneHere := j.doneHere
	j.mu.Unlock()

	if wasDone {
		j.log.Info("all parts were already done", zap.Int("parts", parts))
	}

	j.log.Info("job done", zap.Int("parts", parts), zap.Int("done_here", doneHere))
}

func (j *Job) outcome() (ended bool, result error) {
	j.mu.Lock()
	defer j.mu.Unlock()

	return j.ended, j.result
}

// statusTimeout is how long a stopped process tries to determine which parts are left.
const statusTimeout = 2 * time.Second

// afterStop returns the result for a process that left before it saw the job end. The calls that it waited for may have
// completed the job.
func (j *Job) afterStop(ctx context.Context, stoppedAt time.Time) error {
	stopped := &stoppedError{cause: context.Cause(ctx)}
	j.mu.Lock()
	joined := j.startup == startupJoined
	j.mu.Unlock()

	if !joined {
		return stopped
	}

	// The member has closed its store.
	records, err := groups.Open(j.etcd, j.options.Prefix, j.options.Logger)
	if err != nil {
		return errors.Join(stopped, err)
	}
	defer records.Close()

	// Operators allow the drain timeout plus the TTL for a shutdown. The member may have used that up during an outage.
	allowed := cmp.Or(j.options.DrainTimeout, defaults.DrainTimeout) +
		cmp.Or(j.options.LeaseTTL, defaults.MinLeaseTTL)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(statusTimeout, allowed-time.Since(stoppedAt)))
	defer cancel()
	defer j.endings.awaitAll(ctx)

	found, err := j.read(ctx, records)
	if err == nil && len(found.open) == 0 {
		select {
		case err = <-goCall(func() error { return j.concludeAfterStop(ctx, records) }):
		case <-ctx.Done():
			// The source or a ledger may ignore ctx, and must not delay the shutdown.
			err = ctx.Err()
		}
	}

	if ended, result := j.outcome(); ended {
		return result
	}

	if err != nil {
		j.log.Warn("listing the unfinished parts failed", zap.Error(err))
	}

	stopped.parts = len(found.parts)
	stopped.left = found.open
	for _, id := range slices.Sorted(maps.Keys(found.failed)) {
		stopped.left = append(stopped.left, id+" has failed: "+found.failed[id])
	}

	return stopped
}

// concludeAfterStop repeats the checks that the member makes before a job ends.
func (j *Job) concludeAfterStop(ctx context.Context, records *groups.Store) error {
	ids, err := j.list(ctx, records)
	if err != nil || slices.ContainsFunc(ids, validate.IsInvalidID) {
		return err
	}

	_, err = j.exhausted(ctx, records)
	return err
}
