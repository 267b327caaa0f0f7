package operatorcmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

const exportHelp = `Write the checkpoints of a group to a file or to standard output, one JSON object per line. "tenure
checkpoint import" reads this format. All checkpoints are read at the same etcd revision. A partition
without a checkpoint gets a line with "absent":true. A job's lines include results and errors.
Operator controls and skipped events are not exported, and the command counts them on standard error.

With --all-groups instead of GROUP, the command writes all groups under the prefix to one file. It
writes nothing if any checkpoint cannot be read.

If FILE is the URL of an Azure Blob storage container, the command writes the checkpoints to it, and
Event Hubs clients that use the container resume from them. Stop the fleet first. See
docs/migration.md for the steps. The command first prints the checkpoints that it replaces there.

A client that looks for its checkpoints under another spelling finds none, and by default skips to
the latest event, or in .NET repeats all events. A container therefore needs --names:

  lowercase  for .NET, Java, JavaScript and Python, which convert the names to lowercase
  exact      for Go and Rust, which use the names as configured. Write GROUP as
             namespace/hub/group, in the same case as the program does

The command writes nothing if the container has blobs of the group in another spelling.

A checkpoint without an offset, as Java writes it, is exported with a warning. The Java and .NET
clients continue at its sequence number, but the Go, JavaScript and Python clients cannot use it.
` + blobHelp

// exportFlags are the flags of "tenure checkpoint export" that are for containers.
type exportFlags struct {
	names               string
	dryRun, allowRewind bool
}

func checkpointExportCommand(a *cli.App) *cobra.Command {
	var f exportFlags
	var allGroups bool

	command := &cobra.Command{
		Use: "export", Short: "Write checkpoints to a file or to Blob storage", Long: exportHelp,
		Example: "  tenure checkpoint export orders/billing billing.jsonl\n" +
			"  tenure checkpoint export --all-groups backup.jsonl\n" +
			"  tenure checkpoint export 'ns.servicebus.windows.net/orders/$Default' \\\n" +
			"    https://account.blob.core.windows.net/checkpoints --names exact --dry-run",
		PreRunE: rejectEmpty,
		RunE: func(command *cobra.Command, args []string) error {
			if allGroups {
				return exportAllGroups(command.Context(), a, append(args, "-")[0], f)
			}

			file := append(args, "-")[1]
			if isContainer(file) {
				if err := checkNames(f.names, args[0]); err != nil {
					return err
				}
			} else if f != (exportFlags{}) {
				return problem.Misuse("--allow-rewind, --dry-run and --names are only for containers",
					"Pass a container URL as FILE.")
			}

			return withGroup(command.Context(), a, args[0], wholeGroup(), func(s *groupScope) error {
				snapshot := s.mirror.Snapshot()
				if err := cmp.Or(snapshot.LaterFormat, checkReadable(snapshot)); err != nil {
					return err
				}

				if isContainer(file) {
					return s.exportToBlobs(file, snapshot, f)
				}

				if err := s.noteNotExported(snapshot); err != nil {
					return err
				}

				if file == "-" {
					return s.printRecords(snapshot, inspect.PartitionNames(snapshot))
				}

				return exportToFile(a, file, snapshot)
			})
		},
	}

	command.Flags().BoolVar(&f.allowRewind, "allow-rewind", false, allowRewindUsage)
	command.Flags().StringVar(&f.names, "names", "",
		"the `spelling` of blob names that the fleet's client reads: lowercase or exact; required for a container")
	command.Flags().BoolVar(&f.dryRun, "dry-run", false, "show the changes in the container without making them")
	command.Flags().BoolVar(&allGroups, "all-groups", false, "export all groups under the prefix, instead of GROUP")

	a.Takes(command, cli.GroupArgument(), cli.PathArgument("FILE").Optional())
	return a.TakesWith(command, "all-groups", cli.PathArgument("FILE").Optional())
}

// The values of --names.
const (
	lowercaseNames = "lowercase"
	exactNames     = "exact"
)

// checkNames returns an error unless --names and GROUP state how the fleet's client spells the names of blobs. There
// is no default, because etcd has only the lowercase names, and the container may be new or from another client.
//
// Writing several spellings would leave a stale copy that stops the next import, and would still miss capitals that the
// operator has not typed.
//
// A wrong choice goes unnoticed if the container has no blobs of the group. The fleet then finds no checkpoints.
func checkNames(names, text string) error {
	if names == lowercaseNames {
		return nil
	}

	if names != exactNames {
		return problem.Misuse(fmt.Sprintf("--names is %q, but a container needs lowercase or exact", names),
			"Use --names lowercase for .NET, Java, JavaScript and Python, and --names exact for Go and Rust. "+
				"With the wrong one, the client finds no checkpoints and may skip events.")
	}

	// Tenure prints the group $Default as $default. If an operator copies that, the program would not find the blobs.
	typed, err := tenure.ParseGroup(text)
	isExact := err == nil && strings.Count(text, "/") == 2 && typed != record.FoldGroup(typed)
	if !isExact {
		return problem.Misuse(fmt.Sprintf("--names exact needs the program's spelling, but GROUP is %q", text),
			"Write GROUP as namespace/hub/group with the program's capitals, as in $Default; Tenure lists names "+
				"without them. If the program's names have no capitals and no port, use --names lowercase.")
	}

	return nil
}

// exportToFile writes the checkpoints of snapshots of one revision to a file. It keeps an existing file under another
// name, because those checkpoints may be the only way to roll back.
func exportToFile(a *cli.App, name string, snapshots ...*groups.Snapshot) error {
	former, err := os.Lstat(name)
	if err == nil && !former.Mode().IsRegular() {
		return problem.Misuse("FILE is not a regular file: "+name, "Use another name, or - for standard output.")
	}

	// Rename the file only once it is complete. A partial file would look like a valid export with fewer checkpoints.
	partial := name + "." + rand.Text() + ".part"
	file, err := transfer.CreateLike(partial, former)
	if err != nil {
		return &problem.Error{Kind: problem.Usage, What: "FILE cannot be written", Err: err}
	}

	err = errors.Join(writeGroups(metered(a, file), snapshots), file.Sync(), file.Close())
	if err == nil && former != nil {
		kept := unusedName(name)
		a.Notef("the earlier %s is now %s", name, kept)
		err = os.Rename(name, kept)
	}

	if err == nil {
		err = os.Rename(file.Name(), name)
	}

	if err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", name, err), os.Remove(file.Name()))
	}

	checkpoints := 0
	for _, snapshot := range snapshots {
		checkpoints += snapshot.Checkpoints.Len()
	}

	a.Notef("%s written to %s, from revision %d",
		screen.Count(checkpoints, "checkpoint", "checkpoints"), name, snapshots[0].Revision)
	return nil
}

// unusedName returns the first of name.1, name.2 and so on that does not exist.
func unusedName(name string) string {
	for n := 1; ; n++ {
		numbered := fmt.Sprintf("%s.%d", name, n)
		if _, err := os.Lstat(numbered); err != nil {
			return numbered
		}
	}
}

// checkReadable returns an error if any checkpoint is corrupt. Omitting it from an export would make its partition
// start over.
func checkReadable(s *groups.Snapshot) error {
	var bad []error
	for key, err := range s.Corrupt {
		if strings.Contains(key, "/"+s.Group.String()+"/checkpoint/") {
			bad = append(bad, err)
		}
	}

	if len(bad) == 0 {
		return nil
	}

	return &problem.Error{
		What: "some checkpoints cannot be read; nothing was written", Err: errors.Join(bad...),
		Do: advice.Run("Set or delete each of them, for example:", "tenure checkpoint reset", s.Group.String(),
			"PARTITION").With("--to", "POSITION"),
	}
}

// exportToBlobs writes the checkpoints to a container.
func (s *groupScope) exportToBlobs(address string, snapshot *groups.Snapshot, f exportFlags) error {
	spelling := record.FoldGroup(s.group)
	if f.names == exactNames {
		// s.group is case-folded, so parse the name again as the user wrote it.
		spelling, _ = tenure.ParseGroup(s.called)
	}

	container, err := openBlobs(s.App, address)
	if err != nil {
		return err
	}

	wanted := sorted(snapshot.Checkpoints.Map())
	withoutOffset, err := transfer.CheckForContainer(wanted)
	if err != nil {
		return &problem.Error{
			What: "Event Hubs clients need a sequence number in each checkpoint; nothing was written", Err: err,
			Do: advice.Run("Workers must report both sequence_number and offset. Delete these checkpoints, or set each:",
				"tenure checkpoint reset", s.called, "PARTITION").With("--to", "POSITION", "--source", "eventhubs"),
		}
	}

	if len(withoutOffset) > 0 {
		s.Log.Warn("checkpoints have no offset: Java and .NET can continue there, but Go, Python and JavaScript cannot",
			zap.Strings("partition_ids", withoutOffset),
			zap.String("remedy", "export to a file, import that with --source eventhubs, and export again"))
	}

	bounded, cancel := context.WithTimeout(s.ctx, blobLimit)
	defer cancel()

	found, err := container.ReadForExport(bounded, spelling)
	if err != nil {
		return fmt.Errorf("nothing was written: %w", err)
	}

	changed, refusal := f.changesTo(found, wanted)
	if f.dryRun {
		t := inspect.Table{Head: []string{"PARTITION", "NOW", "NEW"}}
		for _, c := range wanted {
			now := found.Checkpoints[c.PartitionID]
			t.Add(c.PartitionID, inspect.FormatPosition(now.Position), inspect.FormatPosition(c.Position))
		}

		return cmp.Or(show(s.App, &outputFlags{}, nil, func(page *inspect.Page) { page.Table(t) }), refusal)
	}

	if refusal != nil {
		return refusal
	}

	if owned := filterPartitions(snapshot, inspect.PartitionNames(snapshot), isOwned); len(owned) > 0 {
		s.Log.Warn("partitions still have owners, whose next checkpoints are not exported", zap.Int("partitions", len(owned)))
	}

	if err := s.printReplacedBlobs(found, changed); err != nil {
		return fmt.Errorf("nothing was written: %w", err)
	}

	if err := container.Write(bounded, spelling, changed); err != nil {
		return fmt.Errorf("not all checkpoints were written, run the command again: %w", err)
	}

	s.Notef("%s written under %v, from revision %d, %d unchanged",
		screen.Count(len(changed), "checkpoint", "checkpoints"), spelling, snapshot.Revision, len(wanted)-len(changed))
	return nil
}

// changesTo returns the checkpoints that a container does not have yet, or an error if it must not get them.
func (f exportFlags) changesTo(found *transfer.Contents, wanted []tenure.Checkpoint) ([]tenure.Checkpoint, error) {
	var changed []tenure.Checkpoint
	var lowered []string

	for _, c := range wanted {
		stored := found.Checkpoints[c.PartitionID]

		switch direction := transfer.DirectionOf(stored.Position, c.Position); {
		case direction == transfer.Back && !f.allowRewind:
			lowered = append(lowered, describeRewind(stored, c))
		case direction != transfer.Nowhere, transfer.Completes(stored.Position, c.Position):
			changed = append(changed, c)
		}
	}

	if len(lowered) > 0 {
		return nil, rewindError(lowered)
	}

	return changed, nil
}

// printReplacedBlobs prints what a container has in place of the wanted checkpoints, in the format of an export.
func (s *groupScope) printReplacedBlobs(found *transfer.Contents, wanted []tenure.Checkpoint) error {
	var replaced []groups.PartitionRecords
	for _, c := range wanted {
		if metadata, isInvalid := found.Invalid[c.PartitionID]; isInvalid {
			s.Notef("the blob of partition %s is invalid, its metadata were %q", c.PartitionID, metadata)
			continue
		}

		replaced = append(replaced, groups.PartitionRecords{Checkpoint: tenure.Checkpoint{
			Group: s.group, PartitionID: c.PartitionID, Position: found.Checkpoints[c.PartitionID].Position,
		}})
	}

	return transfer.WriteLines(s.Stdout, replaced)
}

// sorted returns checkpoints in partition order.
func sorted(checkpoints map[string]tenure.Checkpoint) []tenure.Checkpoint {
	return lists.Map(inspect.Sorted(checkpoints), func(id string) tenure.Checkpoint { return checkpoints[id] })
}
