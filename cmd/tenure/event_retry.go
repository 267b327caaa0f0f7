package main

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

const eventRetryHelp = `Retry a partition's failing events now, although their handler has asked for a delay with
RetryAfter. Such a delay is stored with the checkpoint, so it outlasts moves and deployments. The
events keep their attempts.

If the partition has an owner, its handler restarts and may repeat the events since its last
checkpoint.`

func (a *app) eventRetryCommand() *cobra.Command {
	return &cobra.Command{
		Use: "retry GROUP PARTITION", Short: "Retry events now whose handler has asked for a delay", Long: eventRetryHelp,
		Example: "  tenure event retry orders/billing 7",
		RunE: func(command *cobra.Command, args []string) error {
			return a.withGroup(command.Context(), args[0], func(s *groupScope) error { return s.retryEvents(args[1]) })
		},
	}
}

// retryEvents removes the due times from the partition's checkpoint.
func (s *groupScope) retryEvents(partition string) error {
	since := s.mirror.Snapshot()
	if err := control.Check(since, "partition", partition); err != nil {
		return err
	}

	c := since.Checkpoints[partition]

	// This cannot fail, because the record was validated.
	failed, _ := record.DecodeRetries(c.Retries)

	delayed := 0
	for i := range failed {
		if !failed[i].Due.IsZero() {
			failed[i].Due = time.Time{}
			delayed++
		}
	}

	if delayed == 0 {
		return problem.Misuse("the partition's checkpoint has no delayed events",
			"A new delay is stored within a checkpoint interval. To see what the partition waits for: "+
				"tenure partition show "+inspect.Quoted(s.called)+" "+partition)
	}

	c.Retries = record.EncodeRetries(failed)
	c.OwnerID = operator()
	err := s.store.RewriteCheckpoints(s.ctx, since, []tenure.Checkpoint{c}, &groups.RewriteOptions{TakeAway: true})
	if err != nil {
		return explainRewrite(err, true)
	}

	return s.sayf("%s no longer delayed", screen.Count(delayed, "event is", "events are"))
}
