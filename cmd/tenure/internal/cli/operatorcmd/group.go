package operatorcmd

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

const groupHelp = `Show and delete the groups that share an etcd. GROUP is namespace/hub/group, or topic/group in the
namespace "local". You can omit any other namespace too if the rest of the name is unique.`

// Group returns the command "tenure group", with its subcommands.
func Group(a *cli.App) *cobra.Command {
	return cli.Parent("group", "Show and delete the groups that share an etcd", groupHelp,
		groupListCommand(a), groupShowCommand(a), groupStuckAfterCommand(a), groupDeleteCommand(a))
}

func groupListCommand(a *cli.App) *cobra.Command {
	var f outputFlags
	command := &cobra.Command{
		Use: "list", Short: "List the groups that share this prefix",
		Example: "  tenure group list --endpoints localhost:2379\n  tenure group list -o json",
		RunE: func(command *cobra.Command, _ []string) error {
			ctx := command.Context()
			return a.WithReader(ctx, func(store *groups.Store) error {
				all, err := listGroups(ctx, store)
				if err != nil {
					return err
				}

				return showGroups(ctx, a, store, &f, all)
			})
		},
	}

	f.define(command)
	return command
}

// showGroups prints a table of groups, followed by their problems and those of etcd.
func showGroups(ctx context.Context, a *cli.App, store *groups.Store, f *outputFlags, all []*groups.Snapshot) error {
	views := lists.Map(all, inspect.New)
	defer reportEtcd(ctx, a, store, views...)

	listed := lists.Map(views, func(v *inspect.View) inspect.Group { return v.Summary })

	return show(a, f, listed, func(page *inspect.Page) {
		if len(listed) == 0 {
			page.Linef("There are no groups under %s.", a.Etcd.Prefix)
			return
		}

		page.Table(inspect.GroupTable(listed))
		page.Problems(time.Now(), views...)
	})
}

func groupShowCommand(a *cli.App) *cobra.Command {
	command := viewCommand(a, &outputFlags{}, &cobra.Command{
		Use: "show", SuggestFor: []string{"status", "describe", "get"},
		Short:   "Show a group: its problems, members, cordons, drains, pins and pauses",
		Example: "  tenure group show orders/billing",
	}, (*view).group)

	return a.Takes(command, cli.GroupArgument())
}

// groupDetails is the output of "tenure group show".
type groupDetails struct {
	inspect.Group

	MemberList    []inspect.MemberView `json:"member_list"`
	PartitionList []inspect.Partition  `json:"partition_list"` // only partitions with findings
	Findings      []inspect.Finding    `json:"findings"`
}

func (v *view) group([]string) error {
	group := v.viewOf(v.snapshot)
	d := groupDetails{
		Group: group.Summary, MemberList: group.Members, Findings: group.Findings(group, v.now),
		PartitionList: group.Where(func(p inspect.Partition) bool { return len(group.Of(p, v.now)) > 0 }),
	}

	return v.print(d, func(page *inspect.Page) {
		page.Linef("group %s at revision %d", d.Name, d.Revision)
		if d.Job {
			page.Linef("%s", d.Progress())
		} else {
			page.Linef("%d partitions, %d owned, %d checkpoints, lag %s",
				d.Partitions, d.Owned, d.Checkpoints, d.LagText())
		}

		if planner := d.PlannerText(page.Names, v.now); planner != "" {
			page.Linef("%s", planner)
		}

		if len(d.Findings) > 0 {
			page.Linef("")
			page.Findings(d.Findings)
		}

		if len(d.MemberList) > 0 {
			page.Linef("")
			page.Table(inspect.MemberTable(d.MemberList, v.now))
		}

		page.Unknown(group)
	})
}

const groupDeleteHelp = `Delete all records of a group: its checkpoints, partition list, operator controls and skipped
events. Members that join the group later start without checkpoints. Corrupt records and other keys
under the group's prefix are kept, and the command lists them. Whatever exactly-once handlers have
recorded in a database is also kept, so those events or parts are not applied again (see
docs/operations/replay.md#apply-events-again).

The command refuses to delete a group that has members or SDK clients, or whose partitions are
reserved for an absent member (--grace). An event hub's group must be named in full. --dry-run only
shows what would be deleted.

The command first prints the checkpoints, with the results and attempts of job parts, to standard
output. "tenure checkpoint import" restores those, the group's kind, and a job's list. It does not
restore the other records, such as skipped events, pauses and pins, which the command lists on
standard error.`

func groupDeleteCommand(a *cli.App) *cobra.Command {
	var dryRun bool
	command := operatorCommand(a, &operatorFlags{}, &cobra.Command{
		Use: "delete", Short: "Delete all records of a group", Long: groupDeleteHelp,
		Example: "  tenure group delete orders/billing --dry-run\n  tenure group delete orders/billing",
	}, func(s *operation, _ []string) error { return s.deleteGroup(dryRun) })

	command.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be deleted without deleting it")
	return a.Takes(command, cli.GroupArgument())
}

func (s *operation) deleteGroup(dryRun bool) error {
	// If the user deletes the local group orders/billing and repeats the command, that name now matches an event hub's
	// group, which we would delete too. The same goes for a name that differs from another only in its spelling.
	if called, _ := tenure.ParseGroup(s.called); called != s.group {
		return problem.MisuseWith("the command needs the group's full name, as it is stored",
			advice.Run("If you mean this one:", "tenure group delete", s.group.String()))
	}

	snapshot := s.mirror.Snapshot()
	if members := inspect.MemberNames(snapshot); len(members) > 0 {
		return &problem.Error{What: fmt.Sprintf("%v is in use by %s", s.group, inspect.Some(members, 8)),
			Do: advice.Run("Stop them first. If a member is away, wait for its --grace. To list them:",
				"tenure member list", s.group.String())}
	}

	if n := s.viewOf(snapshot).Summary.Unclaimed; n > 0 {
		return &problem.Error{
			What: fmt.Sprintf("%v is in use: SDK clients read %s without a claim", s.group,
				screen.Count(n, "partition", "partitions")),
			Do: advice.Run("Stop them first. To see the partitions:", "tenure partition list", s.group.String()),
		}
	}

	// A corrupt record does not stop the command. ListForeign reports it below.
	skipped, err := s.store.ListSkipped(s.ctx, s.group)
	if err != nil && !errors.Is(err, tenure.ErrCorruptRecord) {
		return fmt.Errorf("read the records of skipped events: %w", err)
	}

	contents := strings.Join([]string{
		screen.Count(snapshot.Checkpoints.Len(), "checkpoint", "checkpoints"),
		screen.Count(len(snapshot.Controls.Partitions), "listed partition", "listed partitions"),
		screen.Count(len(skipped), "skipped event", "skipped events"),
	}, ", ")

	foreign, err := admin.ListForeign(s.ctx, s.store, s.group)
	if err != nil {
		return fmt.Errorf("read the group's keys: %w", err)
	}

	if len(foreign) > 0 {
		contents += fmt.Sprintf("; except for %s: %s (if nothing needs them, use etcdctl del)",
			screen.Count(len(foreign), "key that is not a valid record", "keys that are not valid records"),
			inspect.SomeTexts(lists.Map(foreign, strconv.Quote), 8))
	}

	if err := s.noteUnrestorable(snapshot, foreign); err != nil {
		return err
	}

	if dryRun {
		return s.Sayf("%v would be deleted: %s", s.group, contents)
	}

	if err := s.printRecords(snapshot, s.viewOf(snapshot).IDs()); err != nil {
		return fmt.Errorf("nothing was deleted: %w", err)
	}

	s.stopFollowing()

	switch err := admin.DeleteGroup(s.ctx, s.store, snapshot); {
	case errors.Is(err, admin.ErrGroupInUse):
		return &problem.Error{What: "the group has changed, and was not deleted", Err: err,
			Do: advice.Run("To see its state:", "tenure group show", s.group.String())}
	case err != nil && s.ctx.Err() != nil:
		s.Notef("stopped: the group is deleted either in full or not at all. To finish, repeat the command.")
		return err
	case err != nil:
		return fmt.Errorf("delete the group: %w", err)
	}

	s.Notef("%v was deleted: %s", s.group, contents)
	s.adviseImport(snapshot)
	return nil
}

// noteUnrestorable lists the records that are deleted with a group, and are not in its export. The foreign keys stay.
func (s *groupScope) noteUnrestorable(snapshot *groups.Snapshot, foreign []string) error {
	isSafe := make(map[string]bool)
	for _, key := range foreign {
		isSafe[key] = true
	}

	// Each line states the kind, and the lines of a job are its list.
	printed := exportable(snapshot, s.viewOf(snapshot).IDs())
	if len(printed) > 0 {
		isSafe[s.store.KindKey(s.group)] = true
		if snapshot.IsJob() {
			isSafe[s.store.Session.Keys.Control(s.group, groups.PartitionList)] = true
		}
	}

	slices.Sort(printed)

	isPrinted := func(key string) bool {
		// A key that cannot be unescaped is not that of a printed partition.
		id, _ := url.PathUnescape(path.Base(key))
		_, hasLine := slices.BinarySearch(printed, id)

		return hasLine && slices.Contains(s.store.KeysOfRecords(s.group, id), key)
	}

	err := s.store.Scan(s.ctx, s.store.Session.Keys.Group(s.group), func(kvs []*mvccpb.KeyValue) error {
		for _, kv := range kvs {
			if key := string(kv.Key); !isSafe[key] && !isPrinted(key) {
				s.Notef("an import cannot restore %s: %s", kv.Key, kv.Value)
			}
		}

		return nil
	})
	if err != nil {
		return fmt.Errorf("read the group's keys: %w", err)
	}

	return nil
}
