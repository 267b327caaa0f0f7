//go:build integration

package surface_test

import (
	"strconv"
	"strings"
	"testing"
)

// readFlags returns the commands of a tree, and all flags that each accepts. So a flag may move between a command and
// its parent.
func readFlags(t *testing.T, tr tree) surface {
	t.Helper()

	s := make(surface)
	for _, c := range probe(t, tr).Commands {
		own := key{kind: command, name: c.Path}
		s[own] = item{follows: []key{{kind: command, name: c.Parent}}, isHidden: c.IsHidden}

		for _, f := range c.Flags {
			name := "--" + f.Name
			s[key{kind: flag, owner: c.Path, name: name}] = item{
				traits:   f.traits(),
				follows:  []key{own, {kind: flag, owner: c.Parent, name: name}},
				isHidden: c.IsHidden || f.IsHidden,
			}
		}
	}

	s.requireAtLeast(t, 35, command, tr)
	s.requireAtLeast(t, 60, flag, tr)

	return s
}

func (f probedFlag) traits() map[string]string {
	traits := map[string]string{
		// A user cannot tell int from int64.
		"type":    strings.TrimSuffix(f.Type, "64"),
		"default": strconv.Quote(f.Default),

		// Once a flag's value is optional, "--flag value" no longer sets it.
		"implicit value": f.WithoutValue,
	}

	if f.Shorthand != "" {
		traits["shorthand"] = "-" + f.Shorthand
	}

	return traits
}
