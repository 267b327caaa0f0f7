package planner

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure/internal/groups"
)

func TestRecordFinished_EqualsFreshList(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		finished := make(map[string]groups.Control)
		group := &groups.Snapshot{Controls: groups.Controls{Finished: finished}}
		p := &planner{view: &groups.Reader{Snapshot: group}, ids: []string{"a", "b", "c", "d"}}
		p.listUnfinished()

		for range 20 {
			var changes []groups.Change
			for _, id := range rapid.SliceOf(rapid.SampledFrom([]string{"a", "b", "c", "d", "x"})).Draw(t, "changed") {
				finished[id] = groups.Control{}
				if rapid.Bool().Draw(t, "reopened") {
					delete(finished, id)
				}
				changes = append(changes, groups.Change{Control: groups.Finished, Names: []string{id}})
			}

			p.recordFinished(changes)
			got := slices.Clone(p.unfinished)
			p.listUnfinished()
			require.Equal(t, p.unfinished, got)
		}
	})
}
