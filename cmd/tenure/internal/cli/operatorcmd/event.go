package operatorcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/redact"
)

const eventHelp = `Skip events, and list and forget a group's skipped events. Members skip events only if you allow it:
"tenure consume --skip-undecodable" skips events that cannot be decoded, and SkipAfter in a Go
program skips events whose handler keeps failing. Each skipped event is recorded in etcd. Of the
events that a Go program has saved with OnSkip, only the latest 1,000 of each partition stay listed.

The record holds the event's position and error. To print the event itself:

    tenure peek --group orders/support --partition 7 --from sequence:812 --count 1`

// Event returns the command "tenure event", with its subcommands.
func Event(a *cli.App) *cobra.Command {
	return cli.Parent("event", "Skip events, and list and forget skipped ones", eventHelp,
		eventSkipCommand(a), eventListCommand(a), eventForgetCommand(a))
}

const eventSkipHelp = `Skip an event that cannot be handled, and keep a record of it.

If the partition has an owner, its handler restarts and may repeat the events since its last
checkpoint. If the event has succeeded since that checkpoint, it is listed as skipped anyway.
The handler's OnSkip is not called. A reset to an earlier position delivers the event again.

To guard against a mistyped number, the event must be known to block the partition: its owner has
named it, it directly follows the checkpoint, or later ones are handled. With --force, a consumer
skips any event that is not handled yet, such as one that kills the process before it can be named.
Check that number well. If it is beyond the end of the stream, the partition is paused until you
undo the skip and resume with --force. An event hub's consumer skips that event when it arrives.

A consumer in Go, sdkadapter.NewProcessor and "tenure consume" need only the sequence number.
Workers that resume at offsets, and SDK clients, also need the event's offset, as they would have
stored it. So if the checkpoint has an offset and no such consumer is running, give --offset or
--no-offset.
` + undoHelp + `That restores the whole checkpoint, so it repeats the events since, and undoes later skips too.
Then remove the record of the skip with "tenure event forget", unless its consumer already has.`

// skipFlags are the flags of "tenure event skip", which always takes the partition from its owner.
type skipFlags struct {
	rewriteFlags

	offset   string // may be empty
	anyEvent bool
}

func eventSkipCommand(a *cli.App) *cobra.Command {
	f := skipFlags{rewriteFlags: rewriteFlags{force: true}}

	command := &cobra.Command{
		Use: "skip", Short: "Skip an event that cannot be handled", Long: eventSkipHelp,
		Example: "  tenure event skip ns.servicebus.windows.net/orders/billing 7 812\n" +
			"  tenure event skip orders/printers berlin.log 106 --offset 9402",
		PreRunE: rejectEmpty,
		RunE: func(command *cobra.Command, args []string) error {
			event, err := strconv.ParseInt(args[2], 10, 64)
			if err != nil || event < 0 {
				return problem.MisuseWith(fmt.Sprintf("%q is not a sequence number", args[2]), showBlocker(args[0], args[1]))
			}

			return withGroup(command.Context(), a, args[0], namedOrAll(args[1:2]), func(s *groupScope) error {
				return s.skipEvent(f, args[1], event)
			})
		},
	}

	f.defineNoOffset(command.Flags())
	command.Flags().BoolVar(&f.anyEvent, "force", false, "skip the event even if it is not known to block the partition")
	command.Flags().StringVar(&f.offset, "offset", "", "the event's `offset`, for a program that resumes at offsets")
	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument(), cli.TextArgument("SEQUENCE-NUMBER"))
}

func showBlocker(group, partition string) advice.Advice {
	return advice.Run("To see which event blocks the partition:", "tenure partition show", group, partition)
}

// skipEvent updates the partition's checkpoint as if the event had been handled.
func (s *groupScope) skipEvent(f skipFlags, partition string, event int64) error {
	since := s.mirror.Snapshot()
	if err := s.checkKnown(since, "partition", partition); err != nil {
		return err
	}

	group := s.group.String()
	number := strconv.FormatInt(event, 10)

	c, skipped, err := s.planSkip(since, partition, event, f.offset)
	if err != nil {
		return err
	}

	if !f.anyEvent && !edit.Blocks(since, partition, event) {
		return problem.MisuseWith("the partition is not known to be blocked at event "+number,
			advice.Run("If the number is right, add --force. To see which event blocks the partition:",
				"tenure partition show", group, partition))
	}

	// After a reset, an event can be skipped for a second time, which replaces the record of the first.
	earlier, err := s.store.ListSkippedOf(s.ctx, s.group, partition)
	if err != nil {
		return err
	}

	isSame := func(e groups.SkippedEvent) bool { return e.SequenceNumber == event && e.Stream == skipped.Stream }
	if i := slices.IndexFunc(earlier, isSame); i >= 0 {
		s.Notef("the event already has a record, which a skip replaces: %s", record.Encode(earlier[i]))
	}

	err = s.rewrite(rewrite{
		rewriteFlags: f.rewriteFlags, since: since, targets: targetsOf(since, c),

		// The record is written with the checkpoint, so that no event is skipped without one.
		ops: []clientv3.Op{s.store.PutSkipped(skipped)},

		derive: func(since *groups.Snapshot, _ target) (tenure.Checkpoint, error) {
			c, _, err := s.planSkip(since, partition, event, f.offset)
			return c, err
		},

		supplyOffset: func(tenure.Checkpoint) advice.Advice {
			return advice.Run(noOffsetHint+"Otherwise give the offset that it would store after this event:",
				"tenure event skip", group, partition, number).With("--offset", "OFFSET")
		},
	})
	if err != nil {
		return err
	}

	s.Advise(advice.Run(describeSkip(since, c, event)+" After an undo, also remove its record:",
		"tenure event forget", group, partition, number))
	return nil
}

// describeSkip describes the effect of a skip that has stored the given checkpoint.
func describeSkip(since *groups.Snapshot, stored tenure.Checkpoint, event int64) string {
	// If members run, the skip was accepted only because they honor it.
	at := stored.Position.SequenceNumber()
	if event <= at || len(since.Members) > 0 {
		return fmt.Sprintf("Event %d is skipped.", event)
	}

	return fmt.Sprintf("Only a Go consumer, sdkadapter.NewProcessor or \"tenure consume\" will skip event %d. Workers, "+
		"plain handlers and SDK clients still get it: they can skip only the event that follows their checkpoint, "+
		"which is %d.", event, at+1)
}

// planSkip returns the checkpoint and the record that skip an event. offset may be empty.
func (s *groupScope) planSkip(
	since *groups.Snapshot, partition string, event int64, offset string,
) (tenure.Checkpoint, groups.SkippedEvent, error) {
	number := strconv.FormatInt(event, 10)

	c, skipped, err := edit.Skip(since, edit.NewRequest(partition, operator()), event)
	switch {
	case errors.Is(err, edit.ErrNoSequenceNumber):
		err = problem.MisuseWith("the partition has no checkpoint with a sequence number yet", s.resetPast(c, number))
	case err != nil:
		err = problem.MisuseWith(err.Error(), showBlocker(s.group.String(), partition))
	case offset == "":
	case c.Position.SequenceNumber() != event:
		err = problem.Misuse("--offset is of no use, because the checkpoint does not move to event "+number, "Omit it.")
	default:
		c.Position = c.Position.WithOffset(offset)
		skipped.Offset = record.Offset(offset)
	}

	return c, skipped, err
}

// resetPast advises how to get past an event if the partition's checkpoint, which may be zero, has no sequence number.
func (s *groupScope) resetPast(c tenure.Checkpoint, event string) advice.Advice {
	arguments := []string{"--force", "--to", "sequence:" + event}
	switch {
	case record.IsHub(c.Group):
		arguments = append(arguments, "--source", "eventhubs")
	case c.Position.Offset() != "":
		arguments[len(arguments)-1] = "offset:OFFSET"
	}

	return advice.Run("Set the checkpoint to that event instead, which keeps no record:", "tenure checkpoint reset",
		s.called, c.PartitionID).With(arguments...)
}

// maxReasonBytes limits the length of a reason in a table. The reason for a panic includes a stack trace.
const maxReasonBytes = 120

// skippedEvent is the JSON output for an event.
type skippedEvent struct {
	Partition      string    `json:"partition"`
	SequenceNumber int64     `json:"sequence_number"`
	Offset         string    `json:"offset"`
	Generation     string    `json:"generation,omitempty"`
	Reason         string    `json:"error"`
	OwnerID        string    `json:"owner_id"`
	SkippedAt      time.Time `json:"skipped_at"`
}

func skippedEventOf(e groups.SkippedEvent) skippedEvent {
	return skippedEvent{
		Partition:      e.PartitionID,
		SequenceNumber: e.SequenceNumber,
		Offset:         string(e.Offset),
		Generation:     e.Stream,
		Reason:         e.Error,
		OwnerID:        e.OwnerID,
		SkippedAt:      e.Time,
	}
}

func eventListCommand(a *cli.App) *cobra.Command {
	command := viewCommand(a, &outputFlags{needs: func([]string) needs { return noPartitions() }}, &cobra.Command{
		Use: "list", Short: "List skipped events and why they were skipped",
		Example: "  tenure event list orders/billing\n  tenure event list ns.servicebus.windows.net/orders/billing",
	}, func(v *view, _ []string) error {
		events, err := v.store.ListSkipped(v.ctx, v.snapshot.Group)
		if err != nil {
			return err
		}

		listed := lists.Map(events, skippedEventOf)
		return v.print(listed, func(page *inspect.Page) {
			table := inspect.Table{Head: []string{"PARTITION", "SEQUENCE NUMBER", "SKIPPED AT", "BY", "REASON"}}
			for _, e := range listed {
				table.Add(e.Partition, strconv.FormatInt(e.SequenceNumber, 10),
					e.SkippedAt.UTC().Format(time.RFC3339), cmp.Or(e.OwnerID, "-"), redact.Short(e.Reason, maxReasonBytes))
			}

			if len(events) == 0 {
				page.Linef("There are no skipped events.")
				return
			}

			page.Table(table)
			if slices.ContainsFunc(listed, func(e skippedEvent) bool { return len(e.Reason) > maxReasonBytes }) {
				page.Linef("Long reasons are truncated. To see more, add --output json.")
			}
		})
	})

	return a.Takes(command, cli.GroupArgument())
}

const eventForgetHelp = `Remove the records of skipped events: of one event, of a partition, or with --all of the group.
The command first prints them to standard output, one JSON object per line. Nothing restores them.`

func eventForgetCommand(a *cli.App) *cobra.Command {
	var all bool
	command := &cobra.Command{
		Use: "forget", Short: "Remove the records of skipped events",
		Long:    eventForgetHelp,
		Example: "  tenure event forget ns.servicebus.windows.net/orders/billing 7 812",
		PreRunE: rejectEmpty,
		RunE: func(command *cobra.Command, args []string) error {
			if all == (len(args) > 1) {
				return problem.MisuseWith("specify either a partition or --all", listSkipped(args[0]))
			}

			return withGroup(command.Context(), a, args[0], noPartitions(), func(s *groupScope) error {
				return s.forgetSkipped(args[1:])
			})
		},
	}

	command.Flags().BoolVar(&all, "all", false, "remove the records of all partitions")
	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument().Optional(),
		cli.TextArgument("SEQUENCE-NUMBER").Optional())
}

func listSkipped(group string) advice.Advice {
	return advice.Run("To list the skipped events:", "tenure event list", group)
}

// forgetSkipped removes the records of the skipped events that args select: [PARTITION [SEQUENCE-NUMBER]].
func (s *groupScope) forgetSkipped(args []string) error {
	all, err := s.store.ListSkipped(s.ctx, s.group)
	if err != nil {
		return err
	}

	selected := lists.Filter(all, func(event groups.SkippedEvent) bool {
		return (len(args) < 1 || args[0] == event.PartitionID) &&
			(len(args) < 2 || args[1] == strconv.FormatInt(event.SequenceNumber, 10))
	})

	if len(args) > 0 && len(selected) == 0 {
		return problem.MisuseWith("the group has no such skipped event", listSkipped(s.group.String()))
	}

	// As with --watch, each object is on one line.
	for _, event := range selected {
		if err := show(s.App, &outputFlags{output: cli.OutputJSON, watch: true}, skippedEventOf(event), nil); err != nil {
			return fmt.Errorf("nothing was removed: %w", err)
		}
	}

	p := &progress{app: s.App, what: "records removed", total: len(selected)}
	for batch := range slices.Chunk(selected, batchSize) {
		if err := s.store.ForgetSkipped(s.ctx, batch...); err != nil {
			p.noteStopped(s.ctx)
			return err
		}

		p.add(lists.Map(batch, func(e groups.SkippedEvent) string {
			return fmt.Sprintf("%s:%d", e.PartitionID, e.SequenceNumber)
		}))
	}

	s.Notef("%s", screen.Count(len(selected), "record removed", "records removed"))
	return nil
}
