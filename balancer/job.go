package balancer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// RunJob shares the parts of a job among all processes that call it for the same group. It returns nil when every part
// is done, no matter by which process. A process that joins after that returns nil at once.
//
// The source can list more parts while the job runs: it is called again at intervals, and before the job ends. A part
// that it no longer lists is still done, so it can also list only the parts that are not done yet.
//
//	parts := func(context.Context) ([]string, error) { return []string{"eu", "us", "asia"}, nil }
//	err := balancer.RunJob(ctx, etcd, tenure.NewGroup("invoices", "2026-05"), parts, sendInvoices, nil)
//
// The handler handles one part. When it returns nil, the part is done and is not handled again. A process handles as
// many parts at a time as it has processors, see [Options].Capacity, and is assigned the next one when a part is done.
// A part does not move while its handler runs, unless the process leaves or the handler fails.
//
// When a handler returns an error, the part is retried after a delay, from its last checkpoint if it has one. After
// [Options].MaxAttempts failures without progress the part has failed permanently, and the other parts continue. When
// those are done, RunJob returns a [*JobError] that lists the failed parts. To retry only the failed parts, run the job
// again. To repeat all parts, use another group, or reset their checkpoints with "tenure checkpoint reset".
//
// If ctx ends before the job is done, handlers have [Options].DrainTimeout to finish their parts. RunJob then returns
// an error that names the parts that are left and wraps ctx's cause, and the other processes continue. A handler that
// can stop in the middle of a part watches [Partition.Draining], and passes its position to
// [Partition.SetFinalPosition]. Its part is not done, also if it returns nil: the next run continues from that
// position, or from the last checkpoint. To end a part in any case, the handler calls [Partition.SetDone].
//
// If a process dies, its parts are handled again, from their last checkpoints. After a part has died with two
// processes, it is handled alone: the process begins it when its other handlers have returned. So a part that needs too
// much memory does not keep the others from being done. If a process dies after a handler has finished but before etcd
// has recorded it, another process repeats the part.
//
// The other errors are those of [Run].
func RunJob(
	ctx context.Context, client *clientv3.Client, group tenure.Group, parts Source, handler Handler, options *Options,
) error {
	return runMember(ctx, client, group, parts, handler, options, true)
}

// JobError reports that some parts of a job have failed permanently. All other parts are done.
type JobError struct {
	Parts  int               // number of parts in the job
	Failed map[string]string // last error of each failed part, by part
}

// Error lists the first ten failed parts with their errors.
func (e *JobError) Error() string {
	parts := slices.Sorted(maps.Keys(e.Failed))
	for i, part := range parts {
		parts[i] = part + " (" + strings.TrimSpace(e.Failed[part]) + ")"
	}
	return fmt.Sprintf("%d of %d parts have failed: %s", len(parts), e.Parts, someOf(parts))
}

// someOf joins texts, and only counts those after the tenth.
func someOf(texts []string) string {
	const most = 10
	if more := len(texts) - most; more > 0 {
		texts = append(slices.Clip(texts[:most]), fmt.Sprintf("and %d more", more))
	}
	return strings.Join(texts, "; ")
}

// job is the progress of a job, as far as this member knows it.
type job struct {
	complete bool
	open     bool              // there were parts to do when this member joined, or later
	done     int               // parts done by this member
	failed   map[string]string // last error by part, set with complete
	left     []string          // parts that are not done, if the member leaves before the job is complete

	endTask task
}

// partDone handles a part whose handler has returned nil.
func (w *worker) partDone(s *slot, end *position) {
	w.proven.Store(true)
	s.donePosition = end
	w.recordDone(s)
}

// recordDone releases a part that is done, with a last checkpoint that marks it as finished.
func (w *worker) recordDone(s *slot) {
	if w.trust == nil || w.releases.deletesOnly {
		w.release(s, s.donePosition)
		return
	}
	s.enter(releasing)
	p, done := s.p, *s.donePosition
	w.goroutines.Go(func() {
		err := p.write(p.trust.termCtx, done, true)
		w.post(func(w *worker) { w.partRecorded(s, p, err) })
	})
}

// partRecorded handles the result of recordDone.
func (w *worker) partRecorded(s *slot, p *Partition, err error) {
	switch {
	case s.phase != releasing:
		return
	case err == nil:
		s.donePosition, s.finished = nil, true
		w.job.done++
		w.emit(w.options.Hooks.Done, w.event(s, "done", nil))
		w.log.Info("part done", w.fields(s, "done")...)
	case errors.Is(err, tenure.ErrOwnershipLost), errors.Is(err, tenure.ErrCheckpointConflict):
		s.donePosition = nil
	case p.trust.termCtx.Err() == nil: // etcd does not accept the handler's last position
		s.donePosition = nil
		w.handlerFailed(s, fmt.Errorf("record that the part is done: %w", err))
		return
	default: // The lease has ended. If this member claims the part again, it only records the result.
	}
	w.releaseCompleted(s, err)
}

// matches reports whether a checkpoint is the one that this run of the handler has left. If not, another owner or an
// operator has changed it since.
func (p *Partition) matches(checkpoint tenure.Checkpoint, found bool) bool {
	last := p.latestCheckpoint()
	if last == nil || !found {
		return last == nil && !found
	}
	return equal(last.SequenceNumber, checkpoint.SequenceNumber) && equal(last.Offset, checkpoint.Offset)
}

// isJobComplete reports whether no parts are left to assign. It then calls the source, which may list further parts. It
// also reads the group's records, since only these tell whether parts have failed, and whether a process that joined
// since retries them.
func (w *worker) isJobComplete(now time.Time) bool {
	w.job.open = w.job.open || !w.assigned.Finished
	if !w.isJob || !w.assigned.Finished || len(w.slots.busy) > 0 || !w.source.isCovered(&w.assigned.Assignment) {
		return false
	}
	if !w.isDue(&w.job.endTask, now) {
		return true
	}
	group, ids := w.records.NewReader(w.group), []string(nil)
	w.runTask(&w.job.endTask, "find out how the job has ended", func(ctx context.Context) (err error) {
		if ids, err = w.partitions(ctx); err != nil {
			return fmt.Errorf("list the parts: %w", err)
		}
		_, err = group.Read(ctx)
		return err
	}, func(err error) {
		if err != nil {
			return
		}
		before := w.source.digest
		if w.updateSource(ids); w.source.digest != before {
			w.compareSource()
			return
		}
		if undone := w.undone(group.Snapshot); len(undone) > 0 {
			w.log.Warn("the group has parts that are not done, and that no process lists", zap.Strings("part_ids", undone))
		}
		failed := make(map[string]string)
		for _, id := range w.source.known {
			control, finished := group.Controls.Finished[id]
			if !finished {
				return
			}
			if control.Failed {
				failed[id], _, _ = strings.Cut(control.Error, "\n")
			}
		}
		w.job.complete, w.job.failed = true, failed
	})
	return true
}

// undone returns the parts that an earlier process has listed, and none has done.
func (w *worker) undone(group *groups.Snapshot) []string {
	return slices.DeleteFunc(slices.Clone(group.Controls.Partitions), func(id string) bool {
		_, finished := group.Controls.Finished[id]
		return finished || w.source.has(id)
	})
}

// findUnfinished finds out which parts of a job are not done, when the member leaves before it is complete.
func (w *worker) findUnfinished() {
	if !w.isJob || w.job.complete || w.trust == nil {
		return
	}
	ctx, cancel := context.WithTimeout(w.lifetime, w.etcdTimeout()/8)
	defer cancel()
	group := w.records.NewReader(w.group)
	if _, err := group.Read(ctx); err != nil {
		w.log.Warn("unfinished parts unknown", zap.Error(err))
		return
	}
	for _, id := range w.source.known {
		switch control, finished := group.Controls.Finished[id]; {
		case !finished:
			w.job.left = append(w.job.left, id)
		case control.Failed:
			reason, _, _ := strings.Cut(control.Error, "\n")
			w.job.left = append(w.job.left, id+" has failed: "+reason)
		}
	}
}

// jobResult returns the error that Run returns for a job.
func (w *worker) jobResult(ctx context.Context) error {
	parts := len(w.source.known)
	switch {
	case !w.job.complete && len(w.job.left) == 0:
		return fmt.Errorf("stopped before the job was done: %w", context.Cause(ctx))
	case !w.job.complete:
		return fmt.Errorf("stopped before the job was done, %d of %d parts left (%s): %w", len(w.job.left), parts,
			someOf(w.job.left), context.Cause(ctx))
	case len(w.job.failed) > 0:
		return &JobError{Parts: parts, Failed: w.job.failed}
	}
	if !w.job.open && parts > 0 {
		w.log.Warn("all parts were done before, use another group to do them again", zap.Int("parts", parts))
	}
	w.log.Info("job done", zap.Int("parts", parts), zap.Int("done_here", w.job.done))
	return nil
}
