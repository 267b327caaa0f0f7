//go:build integration

package sicknode

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// One node is sick for 40 s, and the others have a quorum. Nothing may stop or fail, or take longer than a TTL.
func TestSickNode(t *testing.T) {
	cells := coverPairs(allCells())
	if *allFlag {
		cells = allCells()
	}

	var results []result
	for _, c := range cells {
		results = append(results, newScenario(c).test(t, 1)...)
	}

	if *allFlag {
		require.NoError(t, printTimes(os.Stdout, results))
	}
}

func TestCoverPairs_OmitsOnlyImpossiblePairs(t *testing.T) {
	dimensions := [][]string{
		{"member", "lock", "store", "start", "handover"},
		{"none", "simple", "jwt"},
		{"none", "frozen", "isolated", "defrag", "disk", "down"},
		{"follower", "leader"},
		{"fresh", "elected"},
		{"3", "5"},
	}

	cells := coverPairs(allCells())
	isCovered := func(i int, a string, j int, b string) bool {
		return slices.ContainsFunc(cells, func(c cell) bool { return c.values()[i] == a && c.values()[j] == b })
	}

	var missing []string
	for j, second := range dimensions {
		for i, first := range dimensions[:j] {
			for _, a := range first {
				for _, b := range second {
					if !isCovered(i, a, j, b) {
						missing = append(missing, a+" "+b)
					}
				}
			}
		}
	}

	require.Equal(t, []string{"none leader", "defrag leader"}, missing)

	// Five subjects and six faults alone need 30 cells.
	require.Less(t, len(cells), 36)
	require.Equal(t, cells, coverPairs(allCells()), "each run of CI must test the same cells")
}

// cell is one combination of the matrix.
type cell struct {
	Subject string // a key of subjects
	Tokens  tokens
	Fault   fault
	Role    role
	History history
	Size    int // the number of nodes
}

// role is what the sick node was when it fell sick.
type role string

const (
	follower role = "follower"
	leader   role = "leader"
)

// history tells whether the clients have seen an election before the fault. If so, their leases have holdovers.
type history string

const (
	fresh   history = "fresh"
	elected history = "elected"
)

func (c cell) values() []string {
	return []string{c.Subject, string(c.Tokens), string(c.Fault), string(c.Role), string(c.History), strconv.Itoa(c.Size)}
}

func (c cell) String() string { return strings.Join(c.values(), "/") }

func allCells() []cell {
	cells := []cell{{}}
	cells = vary(cells, func(c *cell) *string { return &c.Subject }, slices.Sorted(maps.Keys(subjects))...)
	cells = vary(cells, func(c *cell) *tokens { return &c.Tokens }, noTokens, simpleTokens, jwtTokens)
	cells = vary(cells, func(c *cell) *fault { return &c.Fault }, healthy, frozen, isolated, defrag, disk, down)
	cells = vary(cells, func(c *cell) *role { return &c.Role }, follower, leader)
	cells = vary(cells, func(c *cell) *history { return &c.History }, fresh, elected)
	cells = vary(cells, func(c *cell) *int { return &c.Size }, 3, 5)

	// Without a fault, the role means nothing. No election follows the defragmentation of a leader, so the whole cluster
	// waits for it, and docs/etcd/maintenance.md forbids that.
	return slices.DeleteFunc(cells, func(c cell) bool {
		return c.Role == leader && (c.Fault == healthy || c.Fault == defrag)
	})
}

// vary returns each cell with each of the values in a field.
func vary[T any](cells []cell, field func(*cell) *T, values ...T) (varied []cell) {
	for _, c := range cells {
		for _, value := range values {
			*field(&c) = value
			varied = append(varied, c)
		}
	}

	return varied
}

// coverPairs returns a few of the cells, which have every pair of values that any of them has. It keeps choosing the
// first cell that adds the most pairs.
func coverPairs(cells []cell) (chosen []cell) {
	covered := map[pair]bool{}
	newPairs := func(c cell) []pair { return slices.DeleteFunc(c.pairs(), func(p pair) bool { return covered[p] }) }

	for {
		best := slices.MaxFunc(cells, func(a, b cell) int { return len(newPairs(a)) - len(newPairs(b)) })
		added := newPairs(best)
		if len(added) == 0 {
			return chosen
		}

		chosen = append(chosen, best)
		for _, p := range added {
			covered[p] = true
		}
	}
}

// pair is the values of two dimensions.
type pair struct {
	dimensions [2]int
	values     [2]string
}

func (c cell) pairs() (pairs []pair) {
	values := c.values()
	for j := range values {
		for i := range j {
			pairs = append(pairs, pair{dimensions: [2]int{i, j}, values: [2]string{values[i], values[j]}})
		}
	}

	return pairs
}
