//go:build integration

package surface_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// kind is a kind of thing that users rely on.
type kind string

const (
	goName     kind = "Go name"
	command    kind = "command"
	flag       kind = "flag"
	variable   kind = "variable"
	metric     kind = "metric"
	label      kind = "label"
	alert      kind = "alert"
	jsonField  kind = "JSON field"
	logField   kind = "log field"
	chartValue kind = "chart value"
)

// key identifies a thing that users rely on.
type key struct {
	kind kind

	// owner is the command that has a flag, the object that has a field, and so on. It is "" if the name is unique.
	owner string
	name  string
}

func (k key) String() string {
	if k.owner == "" {
		return fmt.Sprintf("%s %s", k.kind, k.name)
	}

	return fmt.Sprintf("%s %s of %s", k.kind, k.name, k.owner)
}

// item is what a version offers under a key.
type item struct {
	// traits must keep their values, such as a type or a default. A later version may add traits.
	traits map[string]string

	// limits are the keywords of a JSON schema. A later version may only loosen them.
	limits map[string]any

	// follows lists the items whose breaks imply the same break of this item. If a command is removed, for example, that
	// is one break, and not another one for each flag.
	follows []key

	// isHidden means that the item exists, but that a later version need not keep it.
	isHidden bool
}

// surface is all that a version offers of some kinds.
type surface map[key]item

// requireAtLeast fails the test if a reader has found so little that its source must have moved or changed its format.
// A comparison with an empty baseline would pass.
func (s surface) requireAtLeast(t *testing.T, want int, of kind, tr tree) {
	t.Helper()

	names := make(map[string]bool)
	for k := range s {
		if k.kind == of {
			names[k.name] = true
		}
	}

	require.GreaterOrEqual(t, len(names), want,
		"too few names of kind %q in the %s tree; adapt the test to where and how they are written now", of, tr.name)
}

// breakage is an incompatible change.
type breakage struct {
	key

	what string

	// isPartial means that another owner still has the name unchanged.
	isPartial bool
}

const removed = "removed"

// compare returns the incompatible changes from one surface to another, in a stable order.
func compare(before, after surface) (breaks []breakage) {
	changes := make(map[key]string)
	kept := make(map[key]bool)
	for k, was := range before {
		is, exists := after[k]
		switch {
		case was.isHidden:
			continue
		case !exists:
			changes[k] = removed
		default:
			changes[k] = strings.Join(slices.Concat(changedTraits(was, is), tightenedLimits(was, is)), ", ")
		}

		if changes[k] == "" {
			kept[key{kind: k.kind, name: k.name}] = true
		}
	}

	for k, what := range changes {
		isImplied := slices.ContainsFunc(before[k].follows, func(other key) bool { return changes[other] == what })
		if what != "" && !isImplied {
			breaks = append(breaks, breakage{key: k, what: what, isPartial: kept[key{kind: k.kind, name: k.name}]})
		}
	}

	slices.SortFunc(breaks, func(a, b breakage) int { return cmp.Compare(a.String(), b.String()) })
	return breaks
}

func changedTraits(was, is item) (changes []string) {
	for _, trait := range slices.Sorted(maps.Keys(was.traits)) {
		if was.traits[trait] != is.traits[trait] {
			changes = append(changes, fmt.Sprintf("%s changed from %s to %s",
				trait, cmp.Or(was.traits[trait], "none"), cmp.Or(is.traits[trait], "none")))
		}
	}

	return changes
}
