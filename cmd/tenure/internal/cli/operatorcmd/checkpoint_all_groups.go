package operatorcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file is the export and the import of a file with several groups.

// exportAllGroups is "tenure checkpoint export --all-groups".
func exportAllGroups(ctx context.Context, a *cli.App, file string, f exportFlags) error {
	if isContainer(file) || f != (exportFlags{}) {
		return problem.Misuse("--all-groups is only for files, and takes no --allow-rewind, --dry-run or --names",
			"Export each group to a container on its own.")
	}

	return a.WithReader(ctx, func(store *groups.Store) error {
		all, err := listGroups(ctx, store)
		if err != nil {
			return err
		}

		// With a wrong prefix, or after a loss, an empty file would take the place of the last good backup.
		if len(all) == 0 {
			return problem.Misuse("there are no groups under "+a.Etcd.Prefix+"; nothing was written",
				"Check --endpoints and --prefix.")
		}

		// A file that lacks a group would look like a whole backup.
		for _, snapshot := range all {
			s := &groupScope{App: a, ctx: ctx, store: store, group: snapshot.Group}
			if err := cmp.Or(snapshot.LaterFormat, checkReadable(snapshot), s.noteNotExported(snapshot)); err != nil {
				return err
			}
		}

		if file == "-" {
			return writeGroups(metered(a, a.Stdout), all)
		}

		return exportToFile(a, file, all...)
	})
}

// writeGroups writes the records of all partitions, group by group.
func writeGroups(w io.Writer, snapshots []*groups.Snapshot) error {
	for _, snapshot := range snapshots {
		if err := writeRecords(w, snapshot, inspect.PartitionNames(snapshot)); err != nil {
			return err
		}
	}

	return nil
}

// byGroup splits records by the name of their group.
func byGroup(all []groups.PartitionRecords) map[string][]groups.PartitionRecords {
	split := make(map[string][]groups.PartitionRecords)
	for _, records := range all {
		name := records.Checkpoint.Group.String()
		split[name] = append(split[name], records)
	}

	return split
}

// selectGroup returns the records of the group that the command line names, if a file has several groups.
func (f *importFlags) selectGroup(
	a *cli.App, all []groups.PartitionRecords, called, file string,
) ([]groups.PartitionRecords, error) {
	isOfAnother := func(r groups.PartitionRecords) bool { return r.Checkpoint.Group != all[0].Checkpoint.Group }
	if !slices.ContainsFunc(all, isOfAnother) {
		return all, nil
	}

	split := byGroup(all)
	names := inspect.Sorted(split)
	if f.anyGroup {
		return nil, problem.Misuse("--any-group needs a file with one group, but "+file+" has "+inspect.Some(names, 8),
			"Nothing was changed. Keep only the lines of one group.")
	}

	// As in etcd, the exact spelling comes first, then the folded one, and then a name without its namespace.
	for _, matches := range []func(string, tenure.Group) bool{isSpelledAs, cli.SameGroup, isShortFor} {
		fits := func(name string) bool { return matches(called, split[name][0].Checkpoint.Group) }

		fitting := lists.Filter(names, fits)
		if len(fitting) > 1 {
			return nil, problem.Misuse(fmt.Sprintf("%s has %d groups %s", file, len(fitting), called),
				"Use the full name: "+inspect.Some(fitting, 8))
		}

		if len(fitting) == 1 {
			a.Notef("%s has %d groups, of which only %s is imported", file, len(names), fitting[0])
			return split[fitting[0]], nil
		}
	}

	return nil, problem.Misuse(fmt.Sprintf("%s has no checkpoints of %s", file, called),
		"Nothing was changed. It has those of "+inspect.Some(names, 8)+".")
}

func isSpelledAs(text string, group tenure.Group) bool {
	exact, err := tenure.ParseGroup(text)
	return err == nil && exact == group
}

// importAllGroups is "tenure checkpoint import --all-groups".
func importAllGroups(command *cobra.Command, a *cli.App, f *importFlags, file string) error {
	p := cli.Problems{Given: command.Flags().Changed}
	p.Only("for one group, not for --all-groups", "any-group", "names", "source", "allow-rewind")
	p.Wantf(!isContainer(file), "--all-groups is only for files, not for containers")

	if err := p.Err(); err != nil {
		return err
	}

	all, err := f.readFile(file)
	if err != nil {
		return err
	}

	ctx := command.Context()
	split := byGroup(all)

	return a.WithCluster(ctx, func(connected *cluster.Cluster, store *groups.Store) error {
		var failed []string
		for _, name := range inspect.Sorted(split) {
			s := &groupScope{App: a, ctx: ctx, store: store, group: split[name][0].Checkpoint.Group, called: name}
			err := connected.Explain(s.importOneOfAll(f, file, split[name]))

			// A running group must not keep the others from being restored. But without etcd, each would fail in turn.
			lacksEtcd := errors.Is(err, context.DeadlineExceeded) || problem.KindOf(err) == problem.Etcd

			switch {
			case err == nil:
			case lacksEtcd || ctx.Err() != nil:
				return err
			default:
				a.Report(err)
				failed = append(failed, name)
			}
		}

		if len(failed) == 0 {
			return nil
		}

		return &problem.Error{
			What: fmt.Sprintf("the import has failed for %d of %s: %s", len(failed),
				screen.Count(len(split), "group", "groups"), inspect.Some(failed, 8)),
			Do: advice.Text("Fix the errors above, and import those groups from the same file, each by its name."),
		}
	})
}

// importOneOfAll imports the records of a group, below a heading.
func (s *groupScope) importOneOfAll(f *importFlags, file string, records []groups.PartitionRecords) error {
	// Only a dry run may print anything but records to standard output.
	if !f.dryRun {
		s.Notef("group %v", s.group)
	} else if err := s.Sayf("group %v", s.group); err != nil {
		return err
	}

	if err := s.checkSpelling(file); err != nil {
		return err
	}

	targets := lists.Map(records, func(r groups.PartitionRecords) target { return target{PartitionRecords: r} })

	return s.follow(func(s *groupScope) error {
		if !f.lost {
			s.noteNotImported(file, idsOf(targets))
		}

		return s.importAll(f, targets, false)
	})
}
