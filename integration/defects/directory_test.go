package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// directories returns the defects of balancer.Directory and package router.
func directories() []Defect {
	const router, groups = "balancer/router", "internal/groups"
	return []Defect{
		{"A directory trusts a silent watch", []build.Edit{
			edit(groups, "owners_verify.go", `o.store.Resync(errSilent)`, `_ = errSilent`),
		}, Finder{"balancer", "TestADirectoryNoticesASilentWatch"}},
		{"A directory keeps owners that a new listing lacks", []build.Edit{
			edit(groups, "owners.go", `o.owners, o.listed = make(map[string]Owner, len(kvs)), nil`,
				`if o.owners == nil {
	o.owners = make(map[string]Owner)
}`),
		}, Finder{"balancer", "TestADirectoryCatchesUpAfterACompaction"}},
		{"A router repeats a request that an owner has accepted", []build.Edit{
			edit(router, "forward.go", `case err != nil && body.withhold():`, `case err != nil && (body.withhold() || true):`),
		}, Finder{router, "TestARequestThatWasAcceptedIsNotRepeated"}},
		{"A router sends a request's body before the owner asks for it", []build.Edit{
			edit(router, "forward.go", `out.Header.Set("Expect", "100-continue")`, ``),
		}, Finder{router, "TestARequestThatWasNotAcceptedGoesToTheNextOwner"}},
		{"A router executes a request for another group", []build.Edit{
			edit(router, "router.go", `url.QueryEscape(group.String())`, `""`),
		}, Finder{router, "TestAServerOfAnotherDeploymentRefusesARequest"}},
		{"A partition is released while its requests run", []build.Edit{
			edit(router, "serve.go", `s.requests.Wait()`, ``),
		}, Finder{router, "TestADrainWaitsForRequestsAndAdmitsNoOthers"}},
	}
}
