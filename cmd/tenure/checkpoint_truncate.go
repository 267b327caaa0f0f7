package main

import (
	"fmt"
	"math"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/ledger"
	"github.com/tenure-go/tenure/internal/seqset"
)

const truncateHelp = `Tell a group that a partition of its stream has lost its most recent events, and reuses their
sequence numbers, as after a broker's restore from a backup. A consumer that notices this pauses
the partition.

--after is the sequence number of the last event that has survived, or -1 if none has. All later
events count as new: the checkpoint moves back if it is past that number, and exactly-once handlers
forget that they have applied later numbers. If the number is too high, new events are missed. If it
is too low, old ones are applied twice. Look it up in the backup: the number in the pause's reason
can be too high, because it may include new events. See docs/positions.md.

Without --force, the partition must have no owner. Afterwards, run "tenure partition resume".`

func (a *app) checkpointTruncateCommand() *cobra.Command {
	var f rewriteFlags
	var last int64

	command := &cobra.Command{
		Use:     "truncate GROUP PARTITION --after N",
		Short:   "Go on after a stream has lost its most recent events",
		Long:    truncateHelp,
		Example: "  tenure checkpoint truncate orders/billing 7 --after 812\n  tenure partition resume orders/billing 7",
		RunE: func(command *cobra.Command, args []string) error {
			if !command.Flags().Changed("after") || last < -1 {
				return problem.Misuse("--after needs the sequence number of the last event that has survived, or -1",
					"See: tenure checkpoint truncate --help")
			}

			return a.withGroup(command.Context(), args[0], func(s *groupScope) error { return s.truncate(&f, args[1], last) })
		},
	}

	f.define(command.Flags())
	command.Flags().Int64Var(&last, "after", 0, "sequence `number` of the last event that has survived")
	return command
}

func (s *groupScope) truncate(f *rewriteFlags, partition string, last int64) error {
	since := s.mirror.Snapshot()
	if err := control.Check(since, "partition", partition); err != nil {
		return err
	}

	group := inspect.Quoted(since.Group.String())
	old := since.Checkpoints[partition]
	if !old.Position.HasSequenceNumber() {
		return problem.Misuse(fmt.Sprintf("partition %s has no checkpoint with a sequence number", partition),
			"To set one: tenure checkpoint reset "+group+" "+inspect.Quoted(partition)+" --to POSITION --reapply")
	}

	limit, err := strconv.ParseInt(since.Controls.Paused[partition].Survived, 10, 64)
	if err == nil && last > limit {
		return problem.Misuse(fmt.Sprintf("--after is %d, but the stream had gone back to %d or earlier", last, limit),
			"The later events are new, and would be missed. Look up the last event in the backup.")
	}

	// A checkpoint beyond the last surviving event moves back to it. If the group was lagging when the events were lost,
	// its position stays, because it must still handle those that have survived.
	next := tenure.Checkpoint{Group: since.Group, PartitionID: partition, OwnerID: operator(), Position: old.Position}
	if number := old.Position.SequenceNumber(); number > last {
		next.Position = tenure.At(last).WithGeneration(old.Position.Generation())
	} else {
		// New events will get the numbers of the lost ones. If those stayed listed as handled, the new ones would be
		// skipped. Decode cannot fail, because the record was validated.
		handled, _, _ := seqset.Decode(old.Ahead, &number)
		lost := []seqset.Range{{From: last + 1, To: math.MaxInt64 - 1}}
		next.Ahead = seqset.Encode(number, 0, seqset.Subtract(handled, lost))
	}

	request := ledger.NewForget(last)
	request.Truncated = true
	next.Ledger = request.Encode()

	if err := s.rewrite(f, since, []tenure.Checkpoint{next}); err != nil {
		return err
	}

	if since.Controls.Has(partition, groups.Pause) && !f.dryRun {
		return s.sayf("The partition is still paused. Next: tenure partition resume %s %s", group, inspect.Quoted(partition))
	}

	return nil
}

// requestForgetting adds to the checkpoints of a reset what exactly-once handlers must forget.
func (f *rewriteFlags) requestForgetting(since *groups.Snapshot, wanted []tenure.Checkpoint) error {
	for i, c := range wanted {
		// If a truncation is followed by a reset before any owner has seen it, its numbers still belong to new events.
		// An earlier --reapply is replaced, so that the operator can take it back.
		pending := since.Checkpoints[c.PartitionID].Ledger
		request, _ := ledger.DecodeForget(pending)
		isPending := request.Truncated
		if isPending && !f.deletes {
			wanted[i].Ledger = pending
		}

		if !f.reapply || f.isUnread(c.PartitionID) {
			continue
		}

		if !c.Position.HasSequenceNumber() {
			return problem.Misuse("--reapply needs a position with a sequence number, but --to is "+f.to,
				"Use --to sequence:N or --to earliest.")
		}

		if after := max(c.Position.SequenceNumber(), -1); !isPending || after < request.After {
			wanted[i].Ledger = ledger.NewForget(after).Encode()
		}
	}

	return nil
}
