package operatorcmd

import (
	"slices"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// checkKnown returns an error if one of the partitions or members is not in the group. It accepts names that only
// have a control left, so that operators can remove that control.
func checkKnown(now *groups.Snapshot, what string, names ...string) error {
	known := inspect.PartitionNames(now)
	kinds := []groups.ControlKind{groups.Pause, groups.Pin}
	list := inspect.ListPartitions
	if what == "member" {
		// SDK clients are listed as members, but ignore controls.
		isMember := func(m inspect.MemberView) bool { return m.State != inspect.Client }
		members := lists.Filter(inspect.New(now).Members, isMember)
		known = lists.Map(members, func(m inspect.MemberView) string { return m.OwnerID })
		kinds = []groups.ControlKind{groups.Cordon, groups.Drain}
		list = inspect.ListMembers
	}

	for _, name := range names {
		if !slices.Contains(known, name) && !now.Controls.Has(name, kinds...) {
			group := now.Group.String()
			return inspect.Unknown(what, name, "in "+group, known, list(group))
		}
	}

	return nil
}
