package upgrade

import (
	"fmt"
	"slices"
)

// tenant returns the ID of the nth tenant.
func tenant(n int) string { return fmt.Sprintf("t-%03d", n) }

// tenants returns the IDs from first up to, but not including, end.
func tenants(first, end int) []string {
	var ids []string
	for n := first; n < end; n++ {
		ids = append(ids, tenant(n))
	}

	return ids
}

// listFor sets the tenants that the sources of one version list.
func (f *fleet) listFor(v *version, ids []string) {
	f.t.Helper()
	f.replaceFile(v.name, ids...)
}

// list sets the tenants that all sources list.
func (f *fleet) list(ids []string) {
	f.t.Helper()

	f.listFor(earlier, ids)
	f.listFor(current, ids)
}

// startTenants starts a member that runs tenants.
func (f *fleet) startTenants(v *version) {
	f.t.Helper()
	f.start(v, "tenants", "-list", f.path(v.name))
}

// startTenantsAs is startTenants with an owner ID, and further flags.
func (f *fleet) startTenantsAs(owner string, v *version, flags ...string) {
	f.t.Helper()
	f.startAs(owner, v, "tenants", append(flags, "-list", f.path(v.name))...)
}

// runsExactly reports whether these tenants have a running handler, and no others.
func (f *fleet) runsExactly(ids []string) bool {
	isIdle := func(id string) bool { return f.journal.ownerOf[id] == "" }
	return len(f.journal.ownerOf) == len(ids) && !slices.ContainsFunc(ids, isIdle)
}

// awaitBalanced waits until exactly these tenants run, and each process runs its share.
func (f *fleet) awaitBalanced(ids []string) {
	f.t.Helper()

	f.await(fmt.Sprintf("%d processes share %d tenants", len(f.running), len(ids)), func() bool {
		byOwner := f.journal.shares()

		var shares []int
		for _, p := range f.running {
			shares = append(shares, byOwner[p.Name()])
		}

		return f.runsExactly(ids) && slices.Max(shares)-slices.Min(shares) <= 1
	})
}

// storedList returns the group's list in etcd.
func (f *fleet) storedList() pagedSet {
	f.t.Helper()

	head := f.key("control/partitions")
	return f.cluster.read(head).pagedSet(f.t, head)
}

// awaitUnlisted waits until the planner has removed a departed tenant from the group's list.
func (f *fleet) awaitUnlisted(id string) {
	f.t.Helper()
	f.await(id+" has left the list", func() bool { return !slices.Contains(f.storedList().Partitions, id) })
}
