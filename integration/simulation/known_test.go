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
func knownFailures() []*knownFailure { return nil }
