package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

const retryHelp = `Give parts of a job that have failed permanently a fresh set of attempts. They continue from their
checkpoints: immediately if the job is still running, and otherwise with its next run.`

func (a *app) partitionRetryCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{}, &cobra.Command{
		Use:     "retry GROUP PARTITION...",
		Short:   "Retry the failed parts of a job",
		Long:    retryHelp,
		Example: "  tenure partition retry invoices/2026-05 eu us",
	}, (*operation).retry)
}

func (s *operation) retry(parts []string) error {
	snapshot := s.mirror.Snapshot()
	if err := control.Check(snapshot, "partition", parts...); err != nil {
		return err
	}

	others := lists.Filter(parts, func(id string) bool { return !snapshot.Controls.Finished[id].Failed })
	if len(others) > 0 {
		return &problem.Error{
			What: "nothing was changed, because these have not failed permanently: " + inspect.Some(others, 8),
			Do:   "To see their state: tenure partition list " + inspect.Quoted(s.group.String()),
		}
	}

	if err := s.store.RetryParts(s.bounded, snapshot, parts); err != nil {
		return fmt.Errorf("retry the parts: %w", err)
	}

	result := "is retried"
	if len(snapshot.Members) == 0 {
		result = "is retried by the next run of the job"
	}
	return s.sayEach(parts, func(string) string { return result })
}
