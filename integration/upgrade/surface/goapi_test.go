//go:build integration

package surface_test

import (
	"go/ast"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
)

var apidiff = sync.OnceValues(func() (string, error) { return build.Program("apidiff", "integration/apidiff", ".") })

// apiChange is an incompatible change, as integration/apidiff prints it.
type apiChange struct{ Name, Declared, What string }

// compareGoAPI returns the incompatible changes of the names that were stable in the earlier tree.
func compareGoAPI(t *testing.T, before, after tree) (breaks []breakage) {
	t.Helper()

	changes := apiChanges(t, before, after)
	unstable := unstableNames(t, before)

	for _, c := range changes {
		// The marker of a type covers its fields and methods, and that of a field covers the structs that embed it.
		isUnstable := slices.ContainsFunc(unstable, func(name string) bool {
			return strings.HasPrefix(c.Name+".", name+".") || strings.HasPrefix(c.Declared+".", name+".")
		})

		// If balancer.Options loses a field, so do all options that embed it. That is one break.
		isImplied := c.Declared != c.Name && slices.ContainsFunc(changes, func(other apiChange) bool {
			return other.Name == c.Declared
		})

		if !isUnstable && !isImplied {
			breaks = append(breaks, breakage{key: key{kind: goName, name: c.Name}, what: c.What})
		}
	}

	return breaks
}

func apiChanges(t *testing.T, before, after tree) []apiChange {
	t.Helper()

	program, err := apidiff()
	require.NoError(t, err)

	var report struct {
		Names   map[string]int
		Changes []apiChange
	}
	decodeOutput(t, testkit.Command(program, "-overlay", after.overlay(t, nil), before.root, after.root), &report)

	names := 0
	for _, count := range report.Names {
		names += count
	}

	require.GreaterOrEqual(t, len(report.Names), 12, "too few public packages were compared: %v", report.Names)
	require.GreaterOrEqual(t, names, 400, "too few names were compared: %v", report.Names)

	return report.Changes
}

// unstableNames returns the names that a tree marks as "Not stable". TestAPI_MarksExactlyTheUnstableNames keeps its
// list equal to the comments. An empty list would excuse nothing, so it needs no minimum.
func unstableNames(t *testing.T, tr tree) []string {
	t.Helper()

	for _, declaration := range parse(t, tr, "api_stability_test.go").Decls {
		if function, isFunction := declaration.(*ast.FuncDecl); isFunction && function.Name.Name == "unstableNames" {
			return stringsIn(t, function)
		}
	}

	require.FailNow(t, "api_stability_test.go has no function unstableNames", "in the %s tree", tr.name)
	return nil
}
