package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/monitor"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/edit"
	"github.com/tenure-go/tenure/internal/groups"
)

const resetHelp = `Set the checkpoints of partitions, to replay events or to skip them. Handling continues after the
position in --to:

  earliest      handle all events again
  latest        skip all events up to now (needs --source eventhubs or files:DIR)
  TIME          continue with the first event enqueued at this time or later, such as
                2026-05-01T12:00:00Z (needs --source eventhubs)
  sequence:N    continue after the event with this sequence number (for event hubs, needs --source)
  offset:TEXT   continue after the event with this offset

docs/positions.md describes the positions of each kind of stream.

A number or an offset refers to the generation of the stream that the checkpoint has. If the stream
has another one by now, as after a move to a mirrored topic, the consumer pauses the partition. The
reason has the value for --generation that confirms the position.

Exactly-once handlers skip the events that they have already applied to Postgres. With --reapply,
they apply all events after the position, even for a second time. They need no reset after a restore
of the database. See docs/exactly-once.md.

` + rewriteHelp

func (a *app) checkpointResetCommand() *cobra.Command {
	var f rewriteFlags
	command := &cobra.Command{
		Use: "reset GROUP [PARTITION...] --to POSITION", Short: "Set checkpoints, to replay or skip events", Long: resetHelp,
		Example: "  tenure checkpoint reset orders/billing 7 --to sequence:812 --dry-run\n" +
			"  tenure checkpoint reset orders/billing --all --to earliest --force\n" +
			"  tenure checkpoint reset ns.servicebus.windows.net/orders/billing --all --force \\\n" +
			"    --source eventhubs --to 2026-05-01T12:00:00Z",
		RunE: func(command *cobra.Command, args []string) error {
			to, err := f.position()
			if err != nil {
				return err
			}

			return a.rewritePartitions(command.Context(), &f, args, to)
		},
	}

	f.define(command.Flags())
	f.defineAll(command.Flags())
	command.Flags().StringVar(&f.to, "to", "",
		"`position` after which to continue: earliest, latest, a time (RFC 3339), sequence:N or offset:TEXT")
	command.Flags().BoolVar(&f.reapply, "reapply", false,
		"make exactly-once handlers apply all events after the position, even those that they have applied")
	command.Flags().StringVar(&f.generation, "generation", "",
		"the stream's `generation` that the position belongs to (default: that of the checkpoint)")
	f.source.Define(command.Flags(), "", "the stream to read positions from")
	return command
}

const deleteHelp = `Delete the checkpoints of partitions. Their next owners treat the partitions as new. For example,
"tenure consume" starts at --from.
` + rewriteHelp

func (a *app) checkpointDeleteCommand() *cobra.Command {
	f := rewriteFlags{deletes: true}
	command := &cobra.Command{
		Use: "delete GROUP [PARTITION...]", Short: "Delete checkpoints", Long: deleteHelp,
		Example: "  tenure checkpoint delete orders/billing 7",
		RunE: func(command *cobra.Command, args []string) error {
			return a.rewritePartitions(command.Context(), &f, args, azeventhubs.StartPosition{})
		},
	}

	f.define(command.Flags())
	f.defineAll(command.Flags())
	return command
}

// position parses --to.
func (f *rewriteFlags) position() (azeventhubs.StartPosition, error) {
	// In other streams, an offset can be any text.
	if offset, ok := strings.CutPrefix(f.to, "offset:"); ok {
		return azeventhubs.StartPosition{Offset: &offset}, nil
	}

	if f.to == "" {
		return azeventhubs.StartPosition{}, problem.Misuse("--to is missing; specify the new position of the checkpoints",
			"See: tenure checkpoint reset --help")
	}

	to, err := consume.ParsePosition(f.to)
	if err != nil {
		err = &problem.Error{Kind: problem.Usage, What: "invalid --to", Err: err, Do: advice.Text("See: tenure checkpoint reset --help")}
	}

	return to, err
}

// checkpointsFor returns the new checkpoint of each partition. It resolves latest and timestamps through stream, which
// is nil without --source.
func (f *rewriteFlags) checkpointsFor(
	ctx context.Context, stream consume.Stream, group tenure.Group, ids []string, to azeventhubs.StartPosition,
) ([]tenure.Checkpoint, error) {
	wanted := make([]tenure.Checkpoint, len(ids))
	set := func(i int, at tenure.Position) {
		wanted[i] = tenure.Checkpoint{Group: group, PartitionID: ids[i], OwnerID: operator(), Position: at}
	}

	if to.SequenceNumber != nil && stream == nil && monitor.IsHub(group) {
		return nil, problem.Misuse("--to "+f.to+" needs --source eventhubs, to read the offsets of the events",
			"Event Hubs clients in Python and JavaScript start at offsets, and ignore sequence numbers.")
	}

	needsStream := to.EnqueuedTime != nil || to.Latest != nil
	if !needsStream {
		for i := range ids {
			set(i, f.fixedPosition(group, to))
		}

		return wanted, nil
	}

	// The zero time selects the last event.
	var before time.Time
	if to.EnqueuedTime != nil {
		before = *to.EnqueuedTime
	}

	if stream == nil {
		return nil, problem.Misuse("--to "+f.to+" needs --source, to read positions from the stream",
			"The command can read only event hubs and files. For other streams, use --to sequence:N or earliest.")
	}

	return wanted, eachPartition(ctx, ids, func(ctx context.Context, i int, id string) error {
		found, err := stream.PositionBefore(ctx, id, before)
		if err != nil {
			found = tenure.Position{}
		}

		set(i, found)
		return f.tolerate(id, err)
	})
}

// fixedPosition returns the position for a --to that is the same in all partitions. The zero position deletes a
// checkpoint.
func (f *rewriteFlags) fixedPosition(group tenure.Group, to azeventhubs.StartPosition) tenure.Position {
	switch {
	case f.deletes:
		return tenure.Position{}
	case to.SequenceNumber != nil:
		return tenure.At(*to.SequenceNumber)
	case to.Offset != nil:
		return tenure.AtOffset(*to.Offset)
	case monitor.IsHub(group):
		return tenure.Earliest().WithOffset("-1") // as the SDKs write it
	default:
		return tenure.Earliest()
	}
}

// completeFrom fills in the missing parts of each position from stream, which is nil without --source. It warns about
// Event Hubs checkpoints that still lack an offset.
func (a *app) completeFrom(
	ctx context.Context, f *rewriteFlags, stream consume.Stream, wanted []tenure.Checkpoint,
) error {
	if stream != nil {
		ids := lists.Map(wanted, func(c tenure.Checkpoint) string { return c.PartitionID })
		err := eachPartition(ctx, ids, func(ctx context.Context, i int, id string) (err error) {
			if !f.isUnread(id) {
				wanted[i], err = stream.Complete(ctx, wanted[i])
			}

			return f.tolerate(id, err)
		})
		if err != nil {
			return err
		}
	}

	without := lists.Filter(wanted, func(c tenure.Checkpoint) bool {
		lacksOffset := c.Position.HasSequenceNumber() && c.Position.Offset() == ""
		return monitor.IsHub(c.Group) && lacksOffset && !f.isUnread(c.PartitionID)
	})

	if len(without) == 0 {
		return nil
	}

	remedy := "--source eventhubs"
	if stream != nil {
		remedy = "set them to the position of an event that the event hub still retains"
	}

	a.log.Warn("checkpoints have no offset, clients in Python and JavaScript cannot claim their partitions",
		zap.Int("partitions", len(without)), zap.String("first", without[0].PartitionID), zap.String("remedy", remedy))
	return nil
}

const rewriteHelp = `
The command refuses to change owned partitions, because the owner would overwrite the checkpoint
with its own position. Pause them first (tenure partition pause), or add --force to delete the
ownership and change the checkpoint in one transaction. The owner notices immediately and stops its
handler, and the next owner starts at the new checkpoint. If that is another member, the old and new
handlers may overlap briefly. --force does not work for Event Hubs SDK processors, which would
continue from their own position. Stop them instead.

--dry-run shows the changes without making them. It never disconnects a reader, even with --force.
If that prevents it from resolving a position, it says so. The command writes in batches, and fails
if the group changes concurrently. In that case, run it again.`

// rewriteFlags are the flags of commands that change checkpoints.
type rewriteFlags struct {
	source consume.Flags

	all, force, dryRun, anyGroup bool

	deletes    bool // delete the checkpoints
	reapply    bool
	to         string
	generation string

	unread sync.Map // the partitions whose events a dry run could not read
}

func (f *rewriteFlags) define(flags *pflag.FlagSet) {
	flags.BoolVar(&f.force, "force", false, "also change owned partitions, taking them from their owners")
	flags.BoolVar(&f.dryRun, "dry-run", false, "show the changes without making them")
}

func (f *rewriteFlags) defineAll(flags *pflag.FlagSet) {
	flags.BoolVar(&f.all, "all", false, "change all partitions of the group")
}

// interruptible returns the ownerships whose readers the command may disconnect to find a position.
func (f *rewriteFlags) interruptible(s *groups.Snapshot) map[string]tenure.Ownership {
	if f.force && !f.dryRun {
		return ownedByMembers(s)
	}

	return nil
}

// tolerate filters the error of a stream request for a partition. If a dry run failed only because another reader owns
// the link, it records the partition as unread and returns nil.
func (f *rewriteFlags) tolerate(partition string, err error) error {
	if f.dryRun && errors.Is(err, consume.ErrLinkOwned) {
		f.unread.Store(partition, true)
		return nil
	}

	return err
}

func (f *rewriteFlags) isUnread(partition string) bool {
	_, unread := f.unread.Load(partition)
	return unread
}

// rewritePartitions sets the checkpoints of the selected partitions to one position, or deletes them.
func (a *app) rewritePartitions(
	ctx context.Context, f *rewriteFlags, args []string, to azeventhubs.StartPosition,
) error {
	if f.all == (len(args) > 1) {
		return problem.Misuse("specify either partitions or --all",
			"To list the partitions: tenure partition list "+advice.Quoted(args[0]))
	}

	return a.withGroup(ctx, args[0], func(s *groupScope) error {
		snapshot := s.mirror.Snapshot()
		ids := args[1:]
		switch {
		case f.all && f.deletes:
			ids = inspect.PartitionNames(snapshot)
		case f.all:
			ids = streamPartitions(snapshot)
			s.noteOmitted(snapshot, ids)
		default:
			if err := control.Check(snapshot, "partition", ids...); err != nil {
				return err
			}
		}

		stream, err := a.openStream(ctx, &f.source, snapshot.Group, f.interruptible(snapshot))
		if err != nil {
			return err
		}

		if stream != nil {
			defer closeStream(stream)
		}

		wanted, err := f.checkpointsFor(ctx, stream, snapshot.Group, ids, to)
		if err == nil {
			err = a.completeFrom(ctx, f, stream, wanted)
		}

		if err != nil {
			return err
		}

		// The group may have changed while the stream was being read, so compare against a fresh snapshot.
		since := s.mirror.Snapshot()
		if err := f.completeResets(since, wanted); err != nil {
			return err
		}

		return s.rewrite(f, since, wanted)
	})
}

// completeResets replaces the positions of a reset with whole checkpoints.
func (f *rewriteFlags) completeResets(since *groups.Snapshot, wanted []tenure.Checkpoint) (err error) {
	if f.deletes {
		return nil
	}

	for i, c := range wanted {
		to := c.Position.WithGeneration(cmp.Or(f.generation, c.Position.Generation()))
		reapply := f.reapply && !f.isUnread(c.PartitionID)

		wanted[i], err = edit.Reset(since, edit.NewRequest(c.PartitionID, operator()), to, reapply)
		switch {
		case errors.Is(err, edit.ErrNeedsReapply):
			return problem.Misuse("partition "+c.PartitionID+" has an exactly-once record without a generation, whose "+
				"numbers may mean other events in generation "+to.Generation(),
				"For a move to a mirror, add --reapply. If the stream has only gained a generation, omit --generation.")
		case err != nil:
			return problem.Misuse("--reapply needs a position with a sequence number, but --to is "+f.to,
				"Use --to sequence:N or --to earliest.")
		}
	}

	return nil
}

// rewrite makes the checkpoints in etcd equal to wanted. With --dry-run it only shows the changes.
func (s *groupScope) rewrite(f *rewriteFlags, since *groups.Snapshot, wanted []tenure.Checkpoint) error {
	if f.dryRun {
		return s.showRewrites(f, since, wanted)
	}

	changes := lists.Filter(wanted, func(c tenure.Checkpoint) bool { return !isDone(c, since) })
	bounded, cancel := context.WithTimeout(s.ctx, readLimit)
	defer cancel()

	done := "set"
	unchanged := "unchanged"
	if f.deletes {
		done = "deleted"
		unchanged = "did not exist"
	}

	options := &groups.RewriteOptions{TakeAway: f.force, Progress: func(n int) {
		if len(changes) > n {
			s.notef("%d of %d checkpoints %s", n, len(changes), done)
		}
	}}

	if err := s.store.RewriteCheckpoints(bounded, since, changes, options); err != nil {
		return explainRewrite(err, f.force)
	}

	for _, c := range changes[:min(len(changes), maxShown)] {
		// The operator may want to undo the change.
		if was, existed := since.Checkpoints[c.PartitionID]; existed {
			if err := s.sayf("partition %s was at %s", c.PartitionID, formatPosition(was)); err != nil {
				return err
			}
		}
	}

	return s.sayf("%s %s, %d %s", screen.Count(len(changes), "checkpoint", "checkpoints"), done,
		len(wanted)-len(changes), unchanged)
}

// maxShown is the maximum number of previous positions that a command prints.
const maxShown = 20

func explainRewrite(err error, force bool) error {
	switch {
	case errors.Is(err, groups.ErrOwned) && force:
		return &problem.Error{What: "nothing was changed", Err: err, Do: advice.Text("The owners are Event Hubs SDK " +
			"processors, which would continue from their own positions. Stop them first.")}
	case errors.Is(err, groups.ErrOwned):
		return &problem.Error{What: "nothing was changed", Err: err, Do: advice.Text("Pause them first: tenure partition pause GROUP " +
			"PARTITION... Or take them from their owners with --force. Neither works for Event Hubs SDK clients, which " +
			"must be stopped.")}
	case errors.Is(err, tenure.ErrCheckpointConflict):
		return &problem.Error{What: "the group changed while the command was running", Err: err,
			Do: advice.Text("Review the checkpoints and run the command again. It only changes those that still differ.")}
	}

	return err
}

// isDone reports whether writing the wanted checkpoint would be a no-op.
func isDone(wanted tenure.Checkpoint, s *groups.Snapshot) bool {
	// Even if the checkpoints are equal, an owner may be further on, and would later store its own position.
	if s.Ownerships[wanted.PartitionID].OwnerID != "" {
		return false
	}

	if inspect.IsCorrupt(s, wanted.PartitionID) {
		return false
	}

	stored := s.Checkpoints[wanted.PartitionID]
	generation := wanted.Position.Generation()
	sameGeneration := generation == "" || generation == stored.Position.Generation()

	// A rewrite keeps the arrival rate.
	wanted.State.Arrivals = stored.State.Arrivals

	return inspect.SamePosition(wanted, stored) && sameGeneration && wanted.State == stored.State
}

// showRewrites prints the changes for --dry-run.
func (s *groupScope) showRewrites(f *rewriteFlags, since *groups.Snapshot, wanted []tenure.Checkpoint) error {
	t := inspect.Table{Head: []string{"PARTITION", "NOW", "NEW", "OWNER", "ACTION"}}
	var unread []string
	for _, c := range wanted {
		owner := since.Ownerships[c.PartitionID].OwnerID
		action := "set"
		if f.deletes {
			action = "delete"
		}

		_, isMember := since.Members[owner]
		switch {
		case isDone(c, since) && !f.isUnread(c.PartitionID):
			action = "none"
		case owner != "" && !f.force:
			action = "refuse: it has an owner"
		case owner != "" && !isMember:
			action = "refuse: its owner is not a member"
		case owner != "":
			action += ", and take it from its owner"
		}

		now := formatPosition(since.Checkpoints[c.PartitionID])
		next := formatPosition(c)
		if f.isUnread(c.PartitionID) {
			unread = append(unread, c.PartitionID)
			next = "unknown"
			if c.Position.HasSequenceNumber() {
				next = formatPosition(c) + " offset:unknown"
			}
		}

		t.Add(c.PartitionID, now, next, cmp.Or(owner, "unowned"), action)
	}

	return s.show(&outputFlags{}, nil, func(page *inspect.Page) {
		page.Table(t)
		if len(unread) > 0 {
			page.Linef("")
			page.Linef("Unknown positions (%s): reading them needs a link that has an owner, in consumer group %s.",
				inspect.Some(unread, 8), azeventhubs.DefaultConsumerGroup)
			page.Linef("A dry run takes no link. A real run with --force disconnects this group's members if necessary.")
		}
	})
}

// formatPosition formats a checkpoint's position in the syntax of --to.
func formatPosition(c tenure.Checkpoint) string {
	if c.Position.HasSequenceNumber() && c.Position.SequenceNumber() == -1 {
		return "earliest"
	}

	var words []string
	if c.Position.HasSequenceNumber() {
		words = append(words, fmt.Sprintf("sequence:%d", c.Position.SequenceNumber()))
	}

	if c.Position.Offset() != "" {
		words = append(words, "offset:"+c.Position.Offset())
	}

	if len(words) == 0 {
		return "-"
	}

	return strings.Join(words, " ")
}
