package operatorcmd

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

const retryHelp = `Retry failing partitions now, and wait until their handlers have restarted. This ends a handler's
backoff, and the delays that it has asked for with RetryAfter.

A stream's handler restarts, and may repeat the events since its last checkpoint. A consumer's events
keep their attempts.

A consumer stops after MaxConsecutiveSkips skips in a row, in case its release is broken. If the
events are to blame, --allow-skips N lets it skip up to N more. Each event still goes to the
handler, and then to OnSkip. The first success ends the allowance.

A job's part that waits for its next attempt keeps its attempts. A part that has failed permanently
gets a fresh set. Parts continue from their checkpoints as soon as a member has capacity, or with the
job's next run.
` + undoHelp

func partitionRetryCommand(a *cli.App) *cobra.Command {
	f := operatorFlags{
		namesPartitions: true, until: "their handlers have restarted", doing: "retrying", request: "retry",
	}
	command := operatorCommand(a, &f, &cobra.Command{
		Use:   "retry",
		Short: "Retry failing or delayed partitions, or failed parts of a job",
		Long:  retryHelp,
		Example: "  tenure partition retry orders/billing 7\n" +
			"  tenure partition retry orders/billing 7 --allow-skips 100\n" +
			"  tenure partition retry invoices/2026-05 eu us",
	}, (*operation).retry)

	command.Flags().IntVar(&f.allowSkips, "allow-skips", 0,
		"let a consumer skip up to this `number` of further events in a row")
	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument().Repeated())
}

func (s *operation) retry(names []string) error {
	snapshot := s.mirror.Snapshot()
	if err := s.checkKnown(snapshot, "partition", names...); err != nil {
		return err
	}

	ids := slices.Compact(slices.Sorted(slices.Values(names)))

	// Only these have records that a retry changes. A handler's backoff is in its owner's memory.
	withRecords := lists.Filter(ids, func(id string) bool {
		r := snapshot.RecordsOf(id)
		return s.allowsSkips(snapshot, id) ||
			r.Checkpoint.State.Retries != "" || r.Attempts != nil || snapshot.Controls.Finished[id].Failed
	})
	if err := s.printRecords(snapshot, withRecords); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}

	withEvents, err := s.retryEvents(snapshot, ids)
	if err != nil {
		return err
	}

	parts, err := s.retryParts(snapshot, ids)
	if err != nil {
		return err
	}

	failing, err := s.restartFailing(snapshot, ids)
	if err != nil {
		return err
	}

	retried := slices.Compact(slices.Sorted(slices.Values(slices.Concat(withEvents, parts, failing))))
	err = s.await(retried, func(v *inspect.View, p inspect.Partition) *obstacle {
		return s.whyNotRetried(v, p, snapshot.Ownerships.Get(p.ID))
	})
	if err != nil {
		return err
	}

	result := s.outcome("is retried", "was asked to retry")
	if len(snapshot.Members) == 0 {
		result = saying("is retried when a member starts")
	}

	for _, id := range retried {
		s.Notef("partition %s %s%s", id, result(id), s.describeAllowance(snapshot, id))
	}

	// That these are healthy is no success: their owners may not have reported a failure or a delay yet.
	others := lists.Without(ids, retried)
	if len(others) == 0 {
		return nil
	}

	return &problem.Error{
		What: "these are not failing, and are not delayed: " + inspect.Some(others, 8),
		Do: advice.Run("A first failure or a delay can take 15 s, or a checkpoint interval, to show. To see their state:",
			"tenure partition list", s.group.String()),
	}
}

func (s *operation) allowsSkips(since *groups.Snapshot, id string) bool {
	return s.flags.allowSkips > 0 && edit.IsSkipping(since, id)
}

// describeAllowance continues the result of a partition with the effect of --allow-skips, if that is set.
func (s *operation) describeAllowance(since *groups.Snapshot, id string) string {
	switch {
	case s.allowsSkips(since, id):
		return fmt.Sprintf(", and may skip %d more until an event succeeds", s.flags.allowSkips)
	case s.flags.allowSkips > 0:
		return ", but --allow-skips has no effect: it has skipped nothing since its last success"
	}

	return ""
}

// whyNotRetried is the goal of retry. before is the partition's ownership when the command began.
func (s *operation) whyNotRetried(v *inspect.View, p inspect.Partition, before tenure.Ownership) *obstacle {
	now := v.Snapshot

	// A stream's handler restarts with a new claim. A job's part may begin its next attempt without one.
	hasOldClaim := p.OwnerID != "" && now.Ownerships.Get(p.ID).ETag == before.ETag && !now.IsJob()

	switch stopped := whyStopped(v, p); {
	case stopped != nil:
		return stopped
	case p.Condition.Hung:
		return &obstacle{
			what:    "cannot restart, because its handler ignores its canceled context",
			do:      advice.Text("Restart " + p.OwnerID + "."),
			isFinal: true,
		}
	case hasOldClaim || (lacksOwner(v, p) && len(now.Members) > 0):
		return whyNotMoved(v, p, s.seeMembers())
	}

	return nil
}

// restartFailing ends the backoff of a stream's failing partitions, and returns them.
func (s *operation) restartFailing(since *groups.Snapshot, ids []string) (failing []string, err error) {
	var owned []tenure.Ownership
	for _, id := range ids {
		// A failure record outlasts a move, and may be all that is left of the member that an SDK client has replaced.
		p, _ := s.viewOf(since).Partition(id)
		if p.Condition.State != inspect.Failing || since.IsJob() || isReadByClient(since, p) {
			continue
		}

		failing = append(failing, id)
		if p.OwnerID != "" && !p.Condition.Hung && !p.Condition.Paused {
			owned = append(owned, since.Ownerships.Get(id))
		}
	}

	// The backoff is only in the owner's memory, and ends with the ownership. The partition stays assigned, so the same
	// member claims it again. If it has already done so, the fence leaves the new claim alone.
	if err := admin.DeleteOwnerships(s.ctx, s.store, owned...); err != nil {
		return nil, fmt.Errorf("restart the handlers: %w", err)
	}

	return failing, nil
}

// retryEvents ends the delays of a consumer's events, and allows skips. It returns the partitions that it changes.
func (s *operation) retryEvents(since *groups.Snapshot, ids []string) (retried []string, err error) {
	var checkpoints []tenure.Checkpoint
	for _, id := range ids {
		if c, isEdited := edit.Retry(since, edit.NewRequest(id, operator()), s.flags.allowSkips); isEdited {
			checkpoints = append(checkpoints, c)
			retried = append(retried, id)
		}
	}

	// An owner keeps the delays in memory too, and reads them again only with its next claim.
	return retried, s.write(rewrite{
		rewriteFlags: rewriteFlags{force: true, noOffset: true}, since: since, targets: targetsOf(since, checkpoints...),

		derive: func(since *groups.Snapshot, t target) (tenure.Checkpoint, error) {
			c, _ := edit.Retry(since, edit.NewRequest(t.Checkpoint.PartitionID, operator()), s.flags.allowSkips)
			return c, nil
		},
	})
}

// retryParts retries the parts of a job that have failed, permanently or in their latest attempt, and returns them.
func (s *operation) retryParts(since *groups.Snapshot, ids []string) (retried []string, err error) {
	if err := s.store.RetryParts(s.ctx, since, ids); err != nil {
		return nil, fmt.Errorf("retry the parts: %w", err)
	}

	for _, id := range ids {
		wasDelayed, err := admin.EndDelay(s.ctx, s.store, since, id)
		if err != nil {
			return nil, fmt.Errorf("end the delay of part %s: %w", id, err)
		}

		// If a part has an error and is not delayed, its next attempt is already running, and must not be interrupted.
		if wasDelayed || since.Controls.Finished[id].Failed || since.Controls.Attempted[id].Error != "" {
			retried = append(retried, id)
		}
	}

	return retried, nil
}
