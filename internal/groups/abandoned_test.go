package groups

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAbandoned_FullRecordStillCountsNewOnes(t *testing.T) {
	var full Abandoned
	for i := range maxAbandoned {
		full.Partitions = append(full.Partitions, fmt.Sprintf("old-%06d", i))
	}

	next := full.With(letters("xyz"))
	require.Len(t, next.Partitions, maxAbandoned)
	require.Equal(t, 3, next.Counted)
	require.True(t, next.Has("x"))
	require.Zero(t, next.Without(letters("xyz")).Counted)
}

// An operator accepts the loss of a partition just as the planner is about to record it.
func TestSetAbandoned_YieldsToRemovalFromList(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		g.add("abc")
		planner, _ := g.elect("a")
		view := g.NewReader(g.group)
		_, err := view.Read(t.Context())
		require.NoError(t, err)

		list := g.newList()
		_, err = list.Read(t.Context())
		require.NoError(t, err)
		_, err = list.Remove(t.Context(), map[string]bool{"b": true})
		require.NoError(t, err)

		isRecorded, err := planner.SetAbandoned(t.Context(), view, Abandoned{}.With(letters("b")))
		require.NoError(t, err)
		require.False(t, isRecorded)
		require.Empty(t, g.snapshot().Abandoned().Partitions)
	})
}

// "tenure group delete" deletes only what it recognizes.
func TestSetAbandoned_WritesRecordsWithPages(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		planner, _ := g.elect("a")
		view := g.NewReader(g.group)
		_, err := view.Read(t.Context())
		require.NoError(t, err)

		want := Abandoned{}.With(letters("abcd"))
		isRecorded, err := planner.SetAbandoned(t.Context(), view, want)
		require.NoError(t, err)
		require.True(t, isRecorded)
		require.Equal(t, want, g.snapshot().Abandoned())

		kvs, _, err := g.ListKeys(t.Context(), g.group)
		require.NoError(t, err)
		require.Greater(t, len(kvs), 4)
		for _, kv := range kvs {
			require.True(t, IsRecord(g.Store.Session.Keys, kv), "%s", kv.Key)
		}

		require.NoError(t, g.ForgetAbandoned(t.Context(), g.group, letters("dbx")))
		require.Equal(t, Abandoned{Partitions: letters("ac"), Counted: 2}, g.snapshot().Abandoned())
	})
}
