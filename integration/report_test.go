//go:build integration

package integration_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
)

// runReport is a report of a run with faults.
type runReport struct {
	title      string
	began      time.Duration
	entries    []reportEntry
	counts     map[string]int // of faults, by name
	recoveries []time.Duration
	summary    []string
	violations checker.Violations
}

type reportEntry struct {
	at   time.Duration
	text string
}

func newRunReport(title string) *runReport {
	return &runReport{title: title, began: member.Now(), counts: make(map[string]int)}
}

func (s *runReport) logf(format string, args ...any) {
	s.entries = append(s.entries, reportEntry{member.Now() - s.began, fmt.Sprintf(format, args...)})
}

func (s *runReport) summarizef(format string, args ...any) {
	s.summary = append(s.summary, fmt.Sprintf(format, args...))
}

// write writes the report to a file. If reports are disabled, it logs the report of a test that has failed.
func (s *runReport) write(t *testing.T, name string, changes []checker.Change) {
	t.Helper()
	var text strings.Builder
	s.print(&text, changes)
	dir := os.Getenv(reportEnv)
	if dir == "" {
		if t.Failed() {
			t.Log(text.String())
		}
		return
	}
	require.NoError(t, os.MkdirAll(dir, 0o750))
	path, err := filepath.Abs(filepath.Join(dir, name+".txt"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, []byte(text.String()), 0o600))
	t.Logf("the report is %s", path)
}

func (s *runReport) print(to *strings.Builder, changes []checker.Change) {
	heading := func(text string) { fmt.Fprintf(to, "\n%s\n%s\n", text, strings.Repeat("-", len(text))) }
	fmt.Fprintf(to, "%s\n%s\n", s.title, strings.Repeat("=", len(s.title)))
	for _, line := range s.summary {
		fmt.Fprintln(to, line)
	}
	heading("Violations")
	if len(s.violations) == 0 {
		fmt.Fprintln(to, "none")
	}
	for _, violation := range s.violations {
		fmt.Fprintln(to, violation)
	}
	heading("Faults")
	names := make([]string, 0, len(s.counts))
	for name := range s.counts {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		fmt.Fprintf(to, "%5d  %s\n", s.counts[name], name)
	}
	heading("Owners")
	s.printOwners(to, changes)
	heading("Log, with seconds since the start")
	for _, e := range s.entries {
		fmt.Fprintf(to, "%8.2f  %s\n", e.at.Seconds(), e.text)
	}
}

// columns is the width of the diagram of owners.
const columns = 100

// printOwners prints a line for each partition, with a letter for its owner at each moment. A short interruption of an
// ownership is not visible.
func (s *runReport) printOwners(to *strings.Builder, changes []checker.Change) {
	type change struct {
		at    time.Duration
		owner string
	}
	owners := make(map[string][]change)
	letters := make(map[string]rune)
	end := time.Duration(0)
	for _, c := range changes {
		end = max(end, c.Received-s.began)
		if c.Kind != checker.Ownership {
			continue
		}
		owners[c.Partition] = append(owners[c.Partition], change{c.Received - s.began, c.OwnerID})
		if c.OwnerID != "" && letters[c.OwnerID] == 0 {
			letters[c.OwnerID] = letter(len(letters))
		}
	}
	ids := make([]string, 0, len(owners))
	for id := range owners {
		ids = append(ids, id)
	}
	slices.SortFunc(ids, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) })
	step := max(end/columns, 1)
	for _, id := range ids {
		line := make([]rune, columns)
		next, owner := 0, ""
		for i := range line {
			for ; next < len(owners[id]) && owners[id][next].at <= time.Duration(i+1)*step; next++ {
				owner = owners[id][next].owner
			}
			line[i] = '.'
			if owner != "" {
				line[i] = letters[owner]
			}
		}
		fmt.Fprintf(to, "%5s  %s\n", id, string(line))
	}
	names := make([]string, 0, len(letters))
	for name := range letters {
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Compare(letters[a], letters[b]) })
	fmt.Fprintf(to, "each column is %v; . means unowned", step.Round(10*time.Millisecond))
	for i, name := range names {
		if i%8 == 0 {
			fmt.Fprint(to, "\n      ")
		}
		fmt.Fprintf(to, " %c %s", letters[name], name)
	}
	fmt.Fprintln(to)
}

// letter returns the i-th letter for an owner: first Latin ones and digits, then others.
func letter(i int) rune {
	const latin = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	if i < len(latin) {
		return rune(latin[i])
	}
	return rune(0x3b1 + (i-len(latin))%25 + (i-len(latin))/25*0x400) // Greek and later blocks
}
