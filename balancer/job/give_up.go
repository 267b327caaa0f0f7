package job

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/memberctx"
	"github.com/tenure-go/tenure/internal/redact"
	"github.com/tenure-go/tenure/internal/retry"
)

// exhaustedPart is an owned part that this process has stopped retrying.
type exhaustedPart struct {
	run       memberctx.Run
	lastError string
	permanent bool // the handler marked the error as permanent, so no other machine would succeed
	recorded  bool // the part is recorded as permanently failed in etcd, or is about to be
}

// maxErrorText is the maximum length in bytes of an error in a record, because every member reads the records.
const maxErrorText = 500

// giveUp stops working on a part, and blocks until ctx is canceled. The part drains when it is recorded as permanently
// failed, or when it moves to a member that has not tried it.
func (r *partRun) giveUp(ctx context.Context, err error) {
	class, _ := retry.ClassOf(err)
	h := exhaustedPart{run: r.run, lastError: redact.Short(err.Error(), maxErrorText), permanent: class == retry.Permanent}
	trouble := memberctx.Trouble{Failures: max(r.attempts.all, 1), Err: err, Move: !h.permanent}
	r.run.Report(trouble)
	r.job.mu.Lock()
	r.job.exhaustedParts[r.part.ID] = h
	r.job.mu.Unlock()
	select {
	case r.job.wake <- struct{}{}:
	default:
	}
	for backoff.Sleep(ctx, maxRetryDelay) == nil {
		r.run.Report(trouble) // The member tries to exclude itself only once for each report.
	}
}

// giveUpParts records exhausted parts as permanently failed, until ctx is canceled. Each round handles all of them, so
// the number of requests does not depend on how many parts fail.
func (j *Job) giveUpParts(ctx context.Context) {
	const shortest, longest = 100 * time.Millisecond, 5 * time.Second
	pause := backoff.New(shortest, longest)
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-again:
		case <-j.wake:
			pause.Reset()
			if pause.Wait(ctx) != nil {
				return
			}
		}
		j.mu.Lock()
		parts := slices.Collect(maps.Values(j.exhaustedParts))
		j.mu.Unlock()
		if again = nil; len(parts) == 0 {
			continue
		}
		if err := j.recordFailed(ctx, parts); err != nil && parts[0].run.Owned().Err() == nil {
			j.log.Warn("failed parts not recorded (will retry)", zap.Error(err))
		}
		again = time.After(pause.Next())
	}
}

// recordFailed marks a part as permanently failed for the whole group if its failure cannot be this machine's fault.
func (j *Job) recordFailed(ctx context.Context, parts []exhaustedPart) error {
	records := parts[0].run.Records()
	group := records.NewReader(j.group)
	if _, err := group.Read(ctx); err != nil {
		return err
	}
	var failed []groups.FailedOwnership
	for _, h := range parts {
		o := h.run.Ownership()
		_, finished := group.Controls.Finished[o.PartitionID]
		if !finished && (h.permanent || isPermanent(group.Snapshot, o)) {
			o.Reason = "" // Clear the reason of the claim.
			failed = append(failed, groups.FailedOwnership{Ownership: o, Error: h.lastError})
			j.setRecorded(o.PartitionID) // The part may drain before the response arrives.
		}
	}
	recorded, err := records.MarkFailed(ctx, failed)
	for _, o := range recorded {
		j.log.Error("part failed permanently", zap.String("partition", o.PartitionID), zap.String("error", o.Error))
	}
	return err
}

func (j *Job) setRecorded(id string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if h, owned := j.exhaustedParts[id]; owned {
		h.recorded = true
		j.exhaustedParts[id] = h
	}
}

// isPermanent reports whether a part that failed on its owner has failed permanently for the group. That requires
// ruling out the owner's machine: either the part has also failed on another member, or no other member has working
// handlers. The exclusions record which parts have failed on which members.
func isPermanent(group *groups.Snapshot, part tenure.Ownership) bool {
	controls := &group.Controls
	if len(controls.Excluded[part.PartitionID]) > 1 {
		return true
	}
	excluded := map[string]bool{part.OwnerID: true}
	for _, owners := range controls.Excluded {
		for id := range owners {
			excluded[id] = true
		}
	}
	for id, m := range group.Members {
		_, cordoned := controls.Cordoned[id]
		_, drained := controls.Drained[id]
		if !excluded[id] && !cordoned && !drained && !m.Leaving &&
			!slices.Contains(slices.Concat(m.Lacks, m.Overdue), part.PartitionID) {
			return false
		}
	}
	return true
}
