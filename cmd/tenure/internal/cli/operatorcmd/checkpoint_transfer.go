package operatorcmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/ledger"
)

const blobHelp = `
A copy from or to a container leaves equal checkpoints alone, and changes nothing if any checkpoint
would move back, unless you add --allow-rewind. Do not repeat it after the migration: once you have
reset a checkpoint, or the hub was recreated, it can pass over events.

Pass the URL of the container as FILE. The command authenticates with the account key or SAS token
in AZURE_STORAGE_CONNECTION_STRING or, if that is unset, with this machine's Azure identity. The URL
may also include a SAS token, but other users of this machine can then see it in the process list.
`

const allowRewindUsage = "for a container: also copy checkpoints that are behind those that they replace"

// blobLimit is the time limit for reading or writing a container.
const blobLimit = 5 * time.Minute

// isContainer reports whether FILE is the URL of a container.
func isContainer(file string) bool {
	return strings.HasPrefix(file, "https://") || strings.HasPrefix(file, "http://")
}

func openBlobs(a *cli.App, address string) (*transfer.Container, error) {
	hosts, err := tokenhosts.Read(a.Lookup.Get)
	if err != nil {
		return nil, err
	}

	container, err := transfer.OpenContainer(address, a.Lookup.Get("AZURE_STORAGE_CONNECTION_STRING"), hosts)
	switch {
	case errors.Is(err, tokenhosts.ErrUnlisted):
		return nil, &problem.Error{Kind: problem.Usage, What: "there are no credentials for the container", Err: err,
			Do: advice.Text("Check its host, or set AZURE_STORAGE_CONNECTION_STRING. " + tokenhosts.Advice)}
	case err != nil:
		return nil, &problem.Error{Kind: problem.Usage, What: "FILE is not a container", Err: err}
	}

	return container, nil
}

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

	err = errors.Join(transfer.WriteLines(file, recordsOf(snapshots)), file.Sync(), file.Close())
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

const importHelp = `Set the checkpoints of a group from a file, or from standard input if FILE is -. The file comes from
"tenure checkpoint export", or is the output of a command that you want to undo. If you list
partitions, only those are set. If the file has invalid lines, the command lists them and changes
nothing. An object may span several lines, as jq prints it.

If the file has several groups, the command imports only GROUP. With --all-groups instead of GROUP,
it imports one group after the other. If a group is refused, it continues with the rest, and then
fails.

A line replaces the whole checkpoint, and for a part of a job its result and attempts. Only owner_id
and last_modified_time differ afterwards, because they describe the import. A line with
"absent":true deletes the checkpoint. Partitions without a line keep theirs, and are listed. A
handwritten line that would drop an offset needs --source or --no-offset. A group without a kind
gets that of the lines, and a job without a list gets their parts.

After etcd has lost its data, add --lost to import a backup while the fleet runs. The command then
sets only the partitions that the loss has paused, and those with neither a checkpoint nor an owner.
It lifts no pause. See docs/runbooks/etcd-lost.md.

If the file is an export of the same group, exactly-once handlers can still detect a restore of
their Postgres database. Any other import acts like a reset, and needs --ignore-ledger for the
checkpoints of such a handler. See docs/operations/rename-group.md.

If FILE is the URL of an Azure Blob storage container, the command reads the checkpoints written by
the Event Hubs clients for Go, .NET, Java, JavaScript and Python, and by current versions of Azure
Functions. It does not modify the container. First stop the fleet that uses the container.
See docs/migration.md for the steps.

With --source eventhubs, the command completes the checkpoints from the event hub. It adds missing
offsets, which the Go, Python and JavaScript clients require behind the Blob gateway, and the event
hub's creation time, which reveals whether the hub was deleted and recreated.
` + blobHelp + rewriteHelp

// importFlags are the flags of "tenure checkpoint import".
type importFlags struct {
	rewriteFlags

	source consume.Flags

	names                                     string
	anyGroup, ignoreLedger, allowRewind, lost bool
	allGroups                                 bool
}

func checkpointImportCommand(a *cli.App) *cobra.Command {
	var f importFlags
	command := &cobra.Command{
		Use: "import", Short: "Set checkpoints from a file or from Blob storage",
		Long: importHelp,
		Example: "  tenure checkpoint import orders/billing billing.jsonl --dry-run\n" +
			"  tenure checkpoint import orders/billing billing.jsonl 7 --force\n" +
			"  tenure checkpoint import --all-groups backup.jsonl --lost\n" +
			"  tenure checkpoint import ns.servicebus.windows.net/orders/billing \\\n" +
			"    https://account.blob.core.windows.net/checkpoints --dry-run",
		PreRunE: rejectEmpty,
		RunE: func(command *cobra.Command, args []string) error {
			if f.lost && f.force {
				return problem.Misuse("--lost takes no partition from its owner", "Omit --force.")
			}

			if f.allGroups {
				return importAllGroups(command, a, &f, args[0])
			}

			return importCheckpoints(command.Context(), a, &f, args)
		},
	}

	f.define(command.Flags())
	f.defineNoOffset(command.Flags())
	f.source.Define(command.Flags(), "", "the stream to read missing offsets from")
	command.Flags().BoolVar(&f.anyGroup, "any-group", false, "accept a file that was exported from another group")
	command.Flags().StringVar(&f.names, "names", "",
		"with --any-group, the `spelling` of a new group: lowercase for an event hub, exact for a program's own stream")
	command.Flags().BoolVar(&f.ignoreLedger, "ignore-ledger", false,
		"accept that checkpoints lose track of what an exactly-once handler has applied")
	command.Flags().BoolVar(&f.allowRewind, "allow-rewind", false, allowRewindUsage)
	command.Flags().BoolVar(&f.lost, "lost", false, "only the partitions whose checkpoints etcd has lost")
	command.Flags().BoolVar(&f.allGroups, "all-groups", false, "import all groups of the file, instead of GROUP")

	a.Takes(command, cli.GroupArgument(), cli.PathArgument("FILE"), cli.PartitionArgument().Repeated().Optional())
	return a.TakesWith(command, "all-groups", cli.PathArgument("FILE"))
}

func importCheckpoints(ctx context.Context, a *cli.App, f *importFlags, args []string) error {
	group, err := readGroup(args[0])
	if err != nil {
		return err
	}

	isSpelling := f.names == lowercaseNames || f.names == exactNames
	if f.names != "" && (!isSpelling || !f.anyGroup || isContainer(args[1])) {
		return problem.Misuse(fmt.Sprintf("--names is %q", f.names),
			"It must be lowercase or exact, and is only for the import of a file with --any-group.")
	}

	var wanted []groups.PartitionRecords
	file := args[1]
	if isContainer(file) {
		wanted, err = readBlobs(ctx, a, file, group)

		// Messages must not quote the URL, which may contain a SAS token.
		file = "the container"
	} else {
		wanted, err = readFile(file)
	}

	if err != nil {
		return err
	}

	if wanted, err = f.selectGroup(a, wanted, args[0], file); err != nil {
		return err
	}

	from := wanted[0].Checkpoint.Group
	if !f.anyGroup && !cli.SameGroup(args[0], from) {
		if !isShortFor(args[0], from) {
			return otherGroupError(file, from, group)
		}

		a.Notef("using group %v of %s for %s", from, file, args[0])
	}

	targets := lists.Map(wanted, func(r groups.PartitionRecords) target { return target{PartitionRecords: r} })
	inFile := idsOf(targets)

	only := args[2:]
	for _, id := range only {
		if !slices.Contains(inFile, id) {
			return inspect.Unknown("partition", id, "in "+file, inFile, inspect.ListPartitions(args[0]))
		}
	}

	work := func(s *groupScope) error {
		if len(only) > 0 {
			targets = lists.Filter(targets, func(t target) bool { return slices.Contains(only, t.Checkpoint.PartitionID) })
		} else if !f.lost {
			s.noteNotImported(file, inFile)
		}

		return s.importAll(f, targets, isContainer(args[1]))
	}

	if !f.anyGroup {
		return a.WithReader(ctx, func(store *groups.Store) error {
			s := &groupScope{App: a, ctx: ctx, store: store, group: from, called: args[0]}
			if err := s.checkSpelling(file); err != nil {
				return err
			}

			return s.follow(work)
		})
	}

	return withAnyGroup(ctx, a, args[0], wholeGroup(), func(s *groupScope) error {
		if !isContainer(args[1]) {
			if err := s.spellAs(f.names); err != nil {
				return err
			}
		}

		return s.find(work, func([]tenure.Group) error {
			s.Log.Warn("the group is new; only consumers with exactly this name will use its checkpoints, and those of an "+
				"event hub need NAMESPACE/HUB/GROUP", zap.Stringer("group", s.group))
			return work(s)
		})
	})
}

// spellAs selects the group by the value of --names. Without one, it fails if the name was folded, and may not be a
// hub's.
//
// A program with its own stream renames its group to prod/orders/billingEU. If we created billingeu, it would find no
// checkpoints, and repeat all events. But "prod" may also be an emulator, whose clients would find only those.
func (s *groupScope) spellAs(names string) error {
	// readGroup has validated the name.
	typed, _ := tenure.ParseGroup(s.called)

	isInAzure := strings.Contains(s.group.Namespace, ".servicebus.")
	isHub := isInAzure || strings.Contains(s.group.Namespace, "emulator") || strings.EqualFold(typed.Name, "$Default")

	switch {
	case names == exactNames && isInAzure && s.group != typed:
		return problem.Misuse(fmt.Sprintf("--names is exact, but the clients of an event hub read %v", s.group),
			"Nothing was changed. Omit --names.")
	case names == exactNames:
		s.group = typed
	case names == lowercaseNames:
		s.group = record.FoldGroup(typed)
	case s.group == typed || isHub:
		return nil
	default:
		return problem.Misuse(fmt.Sprintf("%v can also mean %v", typed, s.group),
			"Nothing was changed. For a Go program with its own stream or job, add --names exact. For an event hub, "+
				"or for the --group of a command, add --names lowercase.")
	}

	return s.refresh()
}

func otherGroupError(file string, found, want tenure.Group) error {
	return problem.Misuse(fmt.Sprintf("%s has the checkpoints of %v, not of %v", file, found, want),
		"Nothing was changed. To import them anyway, add --any-group.")
}

// checkSpelling returns an error if the group, which is that of a file, is not the spelling that the operator means.
func (s *groupScope) checkSpelling(file string) error {
	// The command line may name an existing group that differs from the file's only in its spelling.
	if called, _ := tenure.ParseGroup(s.called); called != s.group && record.IsHub(called) {
		if exists, err := groupExists(s.ctx, s.store, called); exists || err != nil {
			return cmp.Or(err, otherGroupError(file, s.group, called))
		}
	}

	folded := record.FoldGroup(s.group)
	if folded == s.group {
		return nil
	}

	if exists, err := groupExists(s.ctx, s.store, s.group); exists || err != nil {
		return err
	}

	// If we created a handwritten $Default as it is spelled, no client of the event hub would find its checkpoints, and
	// later commands would change it instead of the real group.
	isInAzure := strings.Contains(folded.Namespace, ".servicebus.")
	if exists, err := groupExists(s.ctx, s.store, folded); exists || isInAzure || err != nil {
		return cmp.Or(err, otherGroupError(file, s.group, folded))
	}

	s.Notef("using group %v as it is spelled; the clients of an event hub would read %v instead", s.group, folded)
	return nil
}

// noteNotImported names the partitions that have a checkpoint, but are not in the file.
func (s *groupScope) noteNotImported(file string, inFile []string) {
	kept := s.mirror.Snapshot().Checkpoints.Map()
	for _, id := range inFile {
		delete(kept, id)
	}

	if len(kept) > 0 {
		s.Notef("these partitions are not in %s, and keep their checkpoints: %s", file,
			strings.Join(inspect.Sorted(kept), ", "))
	}
}

// importAll writes the records of a file or a container. With --source it completes them from the stream first.
func (s *groupScope) importAll(f *importFlags, targets []target, areBlobs bool) error {
	group := outlineOf(targets)

	snapshot := s.mirror.Snapshot()
	if f.lost {
		targets = s.onlyLost(snapshot, targets)
	}

	for i, t := range targets {
		targets[i] = f.importedAs(snapshot, t, areBlobs)
	}

	stream, err := s.openStream(&f.source, s.displaced(f.rewriteFlags))
	if err != nil {
		return err
	}
	defer cli.CloseStream(stream)

	err = s.resolve(f.rewriteFlags, stream, targets,
		func(ctx context.Context, c tenure.Checkpoint) (tenure.Checkpoint, error) {
			if c.Position.IsZero() {
				return c, nil
			}

			return stream.Complete(ctx, c)
		})
	if err != nil {
		return err
	}

	r := rewrite{rewriteFlags: f.rewriteFlags, since: s.mirror.Snapshot(), targets: targets}
	r.supplyOffset = func(tenure.Checkpoint) advice.Advice {
		return advice.Text(noOffsetHint + "Otherwise add the offsets to the lines, or look them up with --source.")
	}

	// If an owner that --force displaces has stored another checkpoint meanwhile, that must not be lowered either.
	if areBlobs && !f.allowRewind {
		r.onlyForward = true
		r.derive = func(_ *groups.Snapshot, t target) (tenure.Checkpoint, error) { return t.Checkpoint, nil }
	}

	// A process may return and heal its partitions while the command runs. The write compares only r.since.
	if f.lost {
		r.targets = s.onlyLost(r.since, targets)
	}

	// The partitions of a container are an event hub's, which every member lists.
	if !areBlobs {
		r.prepare = func(changes plan) error { return s.spareUnlisted(r.since, group, changes) }
	}

	// Without its kind, a group that was deleted would accept the wrong members until its own have returned.
	if group.kind != "" {
		r.ops = []clientv3.Op{s.store.RestoreKind(s.group, group.kind)}
	}

	if err := s.rewrite(r); err != nil || f.dryRun {
		return err
	}

	return s.restoreOutline(r.since, group)
}

// importedAs returns the records that a line or a blob becomes in a group.
func (f *importFlags) importedAs(group *groups.Snapshot, t target, isBlob bool) target {
	c := t.Checkpoint
	stored := group.RecordsOf(c.PartitionID)
	at := stored.Checkpoint.Position

	// Only a handwritten line can lack its offset by accident.
	t.isCopy = isBlob || !c.LastModifiedTime.IsZero()

	switch {
	case isBlob && transfer.DirectionOf(at, c.Position) == transfer.Nowhere:
		// A blob has only a position. If we import it again, all that the checkpoint has gained since then must stay.
		t.PartitionRecords = stored
		if transfer.Completes(at, c.Position) {
			t.Checkpoint.Position = c.Position.WithGeneration(at.Generation())
		}

	case isBlob || c.Group != group.Group:
		// Only a line of the same group restores records. Anything else acts like a reset. Another group's ledger summary
		// would look like a database restore, and its request is not for this ledger.
		hasLedger := c.State.Ledger != "" || stored.Checkpoint.State.Ledger != ""
		t.dropsLedger = hasLedger && !f.ignoreLedger

		if c.State.Ledger != ledger.JobMark {
			c.State.Ledger = ""
		}

		c.State.Forget = ""
		c.State.Retries = ""
		next := group.RecordsAfter(c)

		// Renaming a job is no request to retry its failed parts, or to end their delays.
		next.Attempts = t.Attempts
		if t.Finished != nil && t.Finished.Failed {
			next.Finished = t.Finished
		}

		t.PartitionRecords = next
	}

	// The partition's history shows who set the checkpoint.
	t.Checkpoint.OwnerID = operator()
	t.Checkpoint.Group = group.Group

	return t
}

// readFile reads the records of a file, which must have some.
func readFile(name string) (_ []groups.PartitionRecords, err error) {
	file := os.Stdin
	if name != "-" {
		if file, err = os.Open(name); err != nil { //nolint:gosec // The user picks the name.
			return nil, &problem.Error{Kind: problem.Usage, What: "FILE cannot be read", Err: err}
		}

		defer file.Close() //nolint:errcheck // It is only read.
	}

	// An empty file is probably the output of a command that has failed.
	wanted, err := transfer.ReadLines(file)
	if len(wanted) == 0 {
		err = cmp.Or(err, errors.New("it is empty"))
	}

	if err != nil {
		return nil, &problem.Error{
			Kind: problem.Usage, What: name + " is not an export of checkpoints; nothing was changed", Err: err,
		}
	}

	return wanted, nil
}

// readBlobs reads the checkpoints that Event Hubs clients have written to a container, which must have some.
func readBlobs(ctx context.Context, a *cli.App, address string, group tenure.Group) ([]groups.PartitionRecords, error) {
	container, err := openBlobs(a, address)
	if err != nil {
		return nil, err
	}

	bounded, cancel := context.WithTimeout(ctx, blobLimit)
	defer cancel()

	found, err := container.Read(bounded, group)
	if err != nil {
		return nil, fmt.Errorf("read the checkpoints in the container, nothing was changed: %w", err)
	}

	if len(found.Legacy) > 0 {
		remedy := "tenure checkpoint reset GROUP PARTITION... --source eventhubs --to POSITION, after the import"
		if len(found.Checkpoints) == 0 {
			remedy = "tenure checkpoint reset GROUP --all --if-new --source eventhubs --to TIME, instead of the import"
		}

		a.Log.Warn("partitions have only checkpoints of retired clients, which are not imported",
			zap.Strings("partition_ids", found.Legacy), zap.String("remedy", remedy))
	}

	switch {
	case len(found.Checkpoints) == 0:
		do := "It has no checkpoints. Check the URL."
		if len(found.Others) > 0 {
			do = "It has checkpoints of " + strings.Join(inspect.Sorted(found.Others), ", ") + "."
		}

		return nil, problem.Misuse("the container has no checkpoints of "+group.String(), do)
	case len(found.Owners) > 0:
		a.Log.Warn("partitions still have owners, whose next checkpoints are not imported",
			zap.Strings("owners", inspect.Sorted(found.Owners)), zap.Time("latest_claim", found.LatestClaim))
	}

	return lists.Map(sorted(found.Checkpoints), func(c tenure.Checkpoint) groups.PartitionRecords {
		return groups.PartitionRecords{Checkpoint: c}
	}), nil
}
