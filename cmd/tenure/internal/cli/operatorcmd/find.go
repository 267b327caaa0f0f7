package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/monitor"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/shell"
)

// readLimit is the timeout for reading or changing records in etcd.
const readLimit = time.Minute

// withReader connects to etcd and runs work with a store that cannot claim.
func (a *app) withReader(ctx context.Context, work func(*groups.Store) error) error {
	return a.withCluster(ctx, func(_ *cluster.Cluster, store *groups.Store) error { return work(store) })
}

// withCluster is like withReader, but also passes the connection to work.
func (a *app) withCluster(ctx context.Context, work func(*cluster.Cluster, *groups.Store) error) (err error) {
	connected, err := cluster.Connect(ctx, a.etcd, a.log)
	if err != nil {
		return stopped(ctx, err)
	}

	defer func() { err = errors.Join(err, connected.Close()) }()

	store, err := groups.Open(connected.Client, a.etcd.Prefix, a.log.Named("store"))
	if err != nil {
		return fmt.Errorf("create the store: %w", err)
	}
	defer store.Close()

	return stopped(ctx, connected.Explain(work(connected, store)))
}

// stopped returns errStopped if a signal caused err, and err otherwise.
func stopped(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return errStopped
	}

	return err
}

// groupScope is what a command that operates on one group works with. It is valid until the command's work returns.
type groupScope struct {
	*app

	ctx    context.Context // canceled by a signal
	store  *groups.Store
	group  tenure.Group
	called string // the group's name on the command line

	// trustedNamespace is the namespace on the command line. If find completes a short name, the group's namespace is
	// whatever a client of etcd has written, and gets no credentials. For the same reason, advice that contains --source
	// names the group as it was called.
	trustedNamespace string

	// Set by follow.
	bounded context.Context // for etcd requests; expires after readLimit
	mirror  *admin.Mirror
	pulse   *monitor.Pulse // logs while the mirror may be stale
}

// withGroup calls work for a group, which must exist. A name without a namespace also matches an event hub's group, as
// long as the match is unique.
func (a *app) withGroup(ctx context.Context, text string, work func(*groupScope) error) error {
	return a.withAnyGroup(ctx, text, func(s *groupScope) error {
		return s.find(work, func(all []*groups.Snapshot) error {
			// If a program behind the gateway stops before its first checkpoint, its group has only a control. It is listed,
			// so the operator must be able to delete it.
			if slices.Contains(groupNames(all), s.group.String()) {
				return work(s)
			}

			return inspect.Unknown("group", s.group.String(), "under "+a.etcd.Prefix, groupNames(all), inspect.ListGroups())
		})
	})
}

// find calls work for the group named on the command line. If no group matches, it calls otherwise with all groups.
func (s *groupScope) find(work func(*groupScope) error, otherwise func(all []*groups.Snapshot) error) error {
	if !s.mirror.Snapshot().IsEmpty() {
		return work(s)
	}

	all, err := listGroups(s.ctx, s.store)
	if err != nil {
		return err
	}

	fitting := lists.Filter(all, func(found *groups.Snapshot) bool { return isShortFor(s.called, found.Group) })
	switch len(fitting) {
	case 0:
		return otherwise(all)
	case 1:
		s.notef("using group %v for %s", fitting[0].Group, s.called)
		s.group = fitting[0].Group
		return s.follow(work)
	}

	return problem.Misuse(fmt.Sprintf("there are %d groups %s", len(fitting), s.called),
		"Use the full name: "+inspect.Some(groupNames(fitting), 8))
}

// withAnyGroup calls work for a group, which need not exist. It prefers an existing group with the exact spelling to
// the case-folded one, because the libraries fold only the names of event hubs.
func (a *app) withAnyGroup(ctx context.Context, text string, work func(*groupScope) error) error {
	folded, err := readGroup(text)
	if err != nil {
		return err
	}

	// readGroup has validated the name.
	exact, _ := tenure.ParseGroup(text)

	return a.withReader(ctx, func(store *groups.Store) error {
		group := folded
		if exact != folded {
			exists, err := groupExists(ctx, store, exact)
			if err != nil {
				return err
			}

			if exists {
				group = exact
			}
		}

		scope := &groupScope{app: a, ctx: ctx, store: store, group: group, called: text, trustedNamespace: folded.Namespace}
		return scope.follow(work)
	})
}

// groupExists reports whether a group has records with exactly this spelling.
func groupExists(ctx context.Context, store *groups.Store, group tenure.Group) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()

	found, err := store.Read(ctx, group)
	switch {
	case errors.Is(err, tenure.ErrPermissionDenied):
		// A user whose role covers only an event hub's group may not read its other spellings.
		return false, nil
	case err != nil:
		return false, fmt.Errorf("read the group: %w", err)
	}

	return !found.IsEmpty(), nil
}

// follow calls work with a live mirror of the group.
func (s *groupScope) follow(work func(*groupScope) error) (err error) {
	var cancel context.CancelFunc
	s.bounded, cancel = context.WithTimeout(s.ctx, readLimit)
	defer cancel()

	if s.mirror, err = admin.Watch(s.bounded, s.store, s.group, &admin.WatchOptions{Checkpoints: true}); err != nil {
		return fmt.Errorf("read the group: %w", err)
	}

	defer func() { s.mirror.Close() }() // refresh replaces it

	s.mirror.Recall(s.bounded, s.store)

	// If etcd fails while a command waits or watches, the mirror just stays silent, so the pulse logs that. It starts
	// after a delay, because most commands exit sooner and report etcd's state themselves.
	s.pulse = s.newPulse(s.store)
	s.pulse.Log = s.log
	s.pulse.Delay = time.Second
	defer background.Start(s.ctx, s.pulse.Follow)()

	return work(s)
}

// refresh replaces the mirror by one that includes all that the command has written.
func (s *groupScope) refresh() error {
	fresh, err := admin.Watch(s.bounded, s.store, s.group, &admin.WatchOptions{Checkpoints: true})
	if err != nil {
		return fmt.Errorf("read the group: %w", err)
	}

	s.mirror.Close()
	s.mirror = fresh

	return nil
}

// isShortFor reports whether text is a group's name without its namespace.
func isShortFor(text string, group tenure.Group) bool {
	if strings.Count(text, "/") != 1 {
		return false
	}

	return sameGroup(url.PathEscape(group.Namespace)+"/"+text, group)
}

func groupNames(all []*groups.Snapshot) []string {
	return lists.Map(all, func(s *groups.Snapshot) string { return s.Group.String() })
}

// listGroups returns all groups under the prefix.
func listGroups(ctx context.Context, store *groups.Store) ([]*groups.Snapshot, error) {
	bounded, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()

	all, err := admin.ListGroups(bounded, store)
	if err != nil {
		return nil, fmt.Errorf("list the groups: %w", err)
	}

	admin.Recall(bounded, store, admin.QuietAfter, all...)
	return all, nil
}

// reportEtcd prints a banner if etcd is unusable for a fleet. The records still look healthy in that case, so the
// banner is printed last, where it is most visible.
func (a *app) reportEtcd(ctx context.Context, store *groups.Store, all ...*groups.Snapshot) {
	banner := a.etcd.Check(ctx, store.Session.Client).Banner(time.Now(), lists.Map(all, inspect.New)...)
	if banner.What != "" {
		page := a.newPage(widthOf(a.stderr))
		page.Findings([]inspect.Finding{banner})
		_, _ = a.stderr.Write(page.Bytes())
	}
}

const groupUsage = "`topic/group` that the processes share, or namespace/topic/group"

// readGroup parses the argument GROUP.
func readGroup(text string) (tenure.Group, error) {
	group, err := parseGroup(text)
	if err != nil {
		do := inspect.ListGroups()
		do.Text = strings.TrimSpace(shellExpansionHint(text) + " " + do.Text)

		return group, &problem.Error{Kind: problem.Usage, What: "GROUP", Err: err, Do: do}
	}

	return group, nil
}

// shellExpansionHint returns a sentence if the shell probably expanded part of a group name.
func shellExpansionHint(text string) string {
	if strings.HasSuffix(text, "/") {
		return "A shell replaces $default unless the name is in single quotes: " + shell.Quote(text+"$default") + "."
	}

	return ""
}

// parseGroup parses a group name. Names that may belong to Event Hubs are case-folded, because it ignores case.
func parseGroup(text string) (tenure.Group, error) {
	group, err := tenure.ParseGroup(text)

	// The error already describes the name.
	return record.FoldGroup(group), err
}

// findMember returns the member with an owner ID, or with a displayed name that is unique.
func findMember(s *groups.Snapshot, id string) (inspect.MemberView, error) {
	members := inspect.Members(s)
	if named := lists.Filter(members, func(m inspect.MemberView) bool { return m.Name() == id }); len(named) == 1 {
		return named[0], nil
	}

	return find(members, inspect.MemberNames(s), id, "member", s, inspect.ListMembers)
}

func findPartition(s *groups.Snapshot, id string) (inspect.Partition, error) {
	return find(inspect.Partitions(s), inspect.PartitionNames(s), id, "partition", s, inspect.ListPartitions)
}

// find returns the element with the given name, or an error that suggests similar names.
func find[T any](
	all []T, names []string, name, what string, in *groups.Snapshot, list func(group string) advice.Advice,
) (one T, err error) {
	if i := slices.Index(names, name); i >= 0 {
		return all[i], nil
	}

	group := in.Group.String()
	return one, inspect.Unknown(what, name, "in "+group, names, list(group))
}
