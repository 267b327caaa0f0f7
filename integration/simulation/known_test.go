package simulation

import (
	"slices"
)

// knownFailure is a case in which Tenure does not keep a rule yet.
type knownFailure struct {
	// name is also that of its scenario in testdata/known, which must still show it. When that passes, delete the entry,
	// and move the scenario to testdata/fixed.
	name string

	rules   []string
	applies func(subject any) bool // at the time of the violation
	endsRun bool                   // Other violations would follow from it.
}

// findKnownFailure returns nil if a violation is new.
func findKnownFailure(rule string, subject any) *knownFailure {
	return find(knownFailures(), func(k *knownFailure) bool {
		return slices.Contains(k.rules, rule) && k.applies(subject)
	})
}

// knownFailures is empty unless a fix has to wait.
func knownFailures() []*knownFailure {
	return []*knownFailure{
		{
			// A process knows etcd's revision only from its grants and renewals. If etcd is emptied before the first renewal,
			// the process misses that, and its watches wait for revisions of the old etcd.
			name: "watch-misses-empty-etcd", rules: []string{"partitionsAreOwned"}, endsRun: true,
			applies: func(subject any) bool {
				p, isPartition := subject.(*partition)
				if !isPartition || p.group.loss == nil {
					return false
				}

				g := p.group

				return slices.ContainsFunc(g.liveMembers(), func(m *member) bool {
					age := g.loss.stoppedAt - m.firstRecordAt
					return m.isAssigned(p) && age >= 0 && age < g.w.leaseTTL()/3
				})
			},
		},
		{
			// A part's delay is in the record of its attempts, which no process puts back.
			name: "empty-etcd-ends-delay-of-part", rules: []string{"partDelaysAreKept"},
			applies: func(subject any) bool {
				c, isCall := subject.(*call)
				return isCall && c.p.group.wasEmptiedSince(c.p.part.delayed.at)
			},
		},
	}
}
