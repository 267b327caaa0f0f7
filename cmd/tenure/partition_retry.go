package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/edit"
	"github.com/tenure-go/tenure/internal/groups"
)

const retryHelp = `End the delays that handlers have asked for with RetryAfter, and retry the failed parts of a job. A
delay is stored in etcd, so it outlasts moves and deployments.

A consumer's delayed events no longer wait, and keep their attempts. If their partition has an
owner, its handler restarts and may repeat the events since its last checkpoint.

A job's delayed part no longer waits, and keeps its attempts. A part that has failed permanently
gets a fresh set of attempts. Parts continue from their checkpoints: immediately if the job is still
running, and otherwise with its next run.`

func (a *app) partitionRetryCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{}, &cobra.Command{
		Use:     "retry GROUP PARTITION...",
		Short:   "Retry delayed events, or failed or delayed parts of a job",
		Long:    retryHelp,
		Example: "  tenure partition retry orders/billing 7\n  tenure partition retry invoices/2026-05 eu us",
	}, (*operation).retry)
}

func (s *operation) retry(names []string) error {
	snapshot := s.mirror.Snapshot()
	if err := control.Check(snapshot, "partition", names...); err != nil {
		return err
	}

	ids := slices.Compact(slices.Sorted(slices.Values(names)))

	withEvents, err := s.retryEvents(snapshot, ids)
	if err != nil {
		return err
	}

	parts, err := s.retryParts(snapshot, ids)
	if err != nil {
		return err
	}

	result := "is retried"
	if len(snapshot.Members) == 0 {
		result = "is retried when a member starts"
	}

	retried := slices.Concat(withEvents, parts)
	if err := s.sayEach(retried, func(string) string { return result }); err != nil {
		return err
	}

	others := lists.Filter(ids, func(id string) bool { return !slices.Contains(retried, id) })
	if len(others) == 0 {
		return nil
	}

	return &problem.Error{
		What: "these are not failed parts of a job, and are not delayed: " + inspect.Some(others, 8),
		Do: advice.Text("An event's delay is stored within a checkpoint interval. To see their state: tenure partition list " +
			advice.Quoted(s.group.String())),
	}
}

// retryEvents ends the delays of a consumer's events, and returns the partitions that had any.
func (s *operation) retryEvents(since *groups.Snapshot, ids []string) (retried []string, err error) {
	var checkpoints []tenure.Checkpoint
	for _, id := range ids {
		if c, wasDelayed := edit.Retry(since, edit.NewRequest(id, operator())); wasDelayed {
			checkpoints = append(checkpoints, c)
			retried = append(retried, id)
		}
	}

	// An owner keeps the delays in memory too, and reads them again only with its next claim.
	err = s.store.RewriteCheckpoints(s.bounded, since, checkpoints, &groups.RewriteOptions{TakeAway: true})
	return retried, explainRewrite(err, true)
}

// retryParts retries the parts of a job that have failed permanently or are delayed, and returns them.
func (s *operation) retryParts(since *groups.Snapshot, ids []string) (retried []string, err error) {
	if err := s.store.RetryParts(s.bounded, since, ids); err != nil {
		return nil, fmt.Errorf("retry the parts: %w", err)
	}

	for _, id := range ids {
		wasDelayed, err := s.store.EndDelay(s.bounded, since, id)
		if err != nil {
			return nil, fmt.Errorf("end the delay of part %s: %w", id, err)
		}

		if wasDelayed || since.Controls.Finished[id].Failed {
			retried = append(retried, id)
		}
	}

	return retried, nil
}
