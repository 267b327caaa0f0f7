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

// hopeless is an owned part that this process does not try again.
type hopeless struct {
	run       memberctx.Run
	lastError string
	permanent bool // the handler has said that no other machine would succeed
	recorded  bool // etcd has the part as given up, or is about to
}

// maxErrorText is the maximum length in bytes of an error in a record, because every member reads the records.
const maxErrorText = 500

// giveUp stops working on a part, and returns when ctx is canceled. The part drains when it is given up for the whole
// group, and when it moves to a member that has not tried it.
func (r *partRun) giveUp(ctx context.Context, err error) {
	class, _ := retry.ClassOf(err)
	h := hopeless{run: r.run, lastError: redact.Short(err.Error(), maxErrorText), permanent: class == retry.Permanent}
	trouble := memberctx.Trouble{Failures: max(r.attempts.all, 1), Err: err, Move: !h.permanent}
	r.run.Report(trouble)
	r.job.mu.Lock()
	r.job.hopeless[r.part.ID] = h
	r.job.mu.Unlock()
	select {
	case r.job.wake <- struct{}{}:
	default:
	}
	for backoff.Sleep(ctx, maxRetryDelay) == nil {
		r.run.Report(trouble) // The member tries to exclude itself only once for each report.
	}
}

// giveUpParts records hopeless parts as given up, until ctx is canceled. Each round handles all of them, so the number
// of requests does not depend on how many parts fail.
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
		parts := slices.Collect(maps.Values(j.hopeless))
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

// recordFailed gives up those parts for the whole group whose failure cannot be the fault of this machine.
func (j *Job) recordFailed(ctx context.Context, parts []hopeless) error {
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
			o.Reason = "" // It was the reason of the claim.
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
	if h, owned := j.hopeless[id]; owned {
		h.recorded = true
		j.hopeless[id] = h
	}
}

// isPermanent reports whether a part that failed on its owner has failed permanently for the group. While the owner's
// machine may be the reason, it has not: another member must have failed the part too, or there must be no other member
// whose handlers work. The exclusions tell which members have failed which parts.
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
