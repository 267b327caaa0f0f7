package operatorcmd

import (
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// checkKnown returns an error if one of the partitions or members is not in the group. It accepts names that only
// have a control left, so that operators can remove that control.
func (s *groupScope) checkKnown(now *groups.Snapshot, what string, names ...string) error {
	if len(names) == 0 {
		return nil
	}

	v := s.viewOf(now)
	known := v.IDs()
	kinds := []groups.ControlKind{groups.Pause, groups.Pin}
	list := inspect.ListPartitions

	if what == "member" {
		// SDK clients are listed as members, but ignore controls.
		members := lists.Filter(v.Members, func(m inspect.MemberView) bool { return m.State != inspect.Client })
		known = lists.Map(members, func(m inspect.MemberView) string { return m.OwnerID })
		kinds = []groups.ControlKind{groups.Cordon, groups.Drain}
		list = inspect.ListMembers
	}

	for _, name := range lists.Without(names, known) {
		if !now.Controls.Has(name, kinds...) {
			group := now.Group.String()
			return inspect.Unknown(what, name, "in "+group, known, list(group))
		}
	}

	return nil
}
