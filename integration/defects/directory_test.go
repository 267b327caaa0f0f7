//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// directories returns the defects of balancer.Directory.
func directories() []Defect {
	const groups = "internal/groups"
	return []Defect{
		{"A directory trusts a silent watch", []build.Edit{
			edit(groups, "owners_verify.go", `o.store.Session.Resync(errSilent)`, `_ = errSilent`),
		}, Finder{"balancer", "TestDirectory_DetectsSilentWatchWhenRequestIsRejected"}},
		{"A directory keeps owners that a new listing lacks", []build.Edit{
			edit(groups, "owners.go", `o.owners = make(map[string]Owner, len(kvs))`,
				`if o.owners == nil {
	o.owners = make(map[string]Owner)
}`),
		}, Finder{"balancer", "TestDirectory_CatchesUpAfterCompaction"}},
	}
}
