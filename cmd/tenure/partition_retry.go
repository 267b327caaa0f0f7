package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

const retryHelp = `Retry parts of a job. A part that has failed permanently gets a fresh set of attempts. A part whose
handler has asked for a delay no longer waits, and keeps its attempts. Parts continue from their
checkpoints: immediately if the job is still running, and otherwise with its next run.

For the events of a consumer, use "tenure event retry".`

func (a *app) partitionRetryCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{}, &cobra.Command{
		Use:     "retry GROUP PARTITION...",
		Short:   "Retry parts of a job that have failed or are delayed",
		Long:    retryHelp,
		Example: "  tenure partition retry invoices/2026-05 eu us",
	}, (*operation).retry)
}

func (s *operation) retry(parts []string) error {
	snapshot := s.mirror.Snapshot()
	if err := control.Check(snapshot, "partition", parts...); err != nil {
		return err
	}

	if err := s.store.RetryParts(s.bounded, snapshot, parts); err != nil {
		return fmt.Errorf("retry the parts: %w", err)
	}

	var retried, others []string
	for _, id := range parts {
		wasDelayed, err := s.store.EndDelay(s.bounded, snapshot, id)
		switch {
		case err != nil:
			return fmt.Errorf("end the delay of part %s: %w", id, err)
		case wasDelayed, snapshot.Controls.Finished[id].Failed:
			retried = append(retried, id)
		default:
			others = append(others, id)
		}
	}

	result := "is retried"
	if len(snapshot.Members) == 0 {
		result = "is retried by the next run of the job"
	}

	if err := s.sayEach(retried, func(string) string { return result }); err != nil || len(others) == 0 {
		return err
	}

	return &problem.Error{
		What: "these have not failed permanently, and are not delayed: " + inspect.Some(others, 8),
		Do:   "To see their state: tenure partition list " + inspect.Quoted(s.group.String()),
	}
}
