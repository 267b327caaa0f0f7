package storetest

import (
	"time"

	"github.com/stretchr/testify/require"
)

var listings = []test{
	{name: "a group without records lists nothing", run: func(t *scope) {
		require.Empty(t, t.list(t.a, t.group))
		require.Empty(t, t.positions())
		t.claim(t.a, "ann", "0")
		require.Empty(t, t.positions(), "an ownership is no checkpoint")
		require.NoError(t, t.update(t.a, "1", 1))
		require.Equal(t, []string{"0"}, partitionsOf(t.owned()), "a checkpoint is no ownership")
	}},
	{name: "each partition is listed once, as its last claim left it", run: func(t *scope) {
		won := t.win(t.a, t.ownerships("ann", "0", "1", "2", "3")...)
		won[1] = t.winOne(t.a, won[1])
		won[2] = t.winOne(t.b, as("bob", won[2]))
		won[3] = t.winOne(t.b, as("", won[3]))
		for _, store := range []CheckpointStore{t.a, t.b} {
			listed := t.list(store, t.group)
			require.Equal(t, withoutTimes(won), withoutTimes(listed))
			for _, o := range listed {
				require.False(t, o.LastModifiedTime.IsZero())
			}
		}
	}},
	{name: "listing changes nothing", run: func(t *scope) {
		won := t.win(t.a, t.ownerships("ann", "0", "1")...)
		require.NoError(t, t.update(t.a, "0", 7))
		for range 3 {
			t.requireOwned(won...)
			require.Equal(t, map[string]int64{"0": 7}, t.positions())
		}
		t.win(t.a, won...)
	}},
	{name: "ownerships are dated by the listing", run: func(t *scope) {
		claimed := time.Now()
		t.claim(t.a, "ann", "0")
		for range 2 {
			before := time.Now()
			listed := t.list(t.b, t.group)[0].LastModifiedTime
			after := time.Now()
			require.Equal(t, time.UTC, listed.Location())

			// On a busy machine, the renewal may be overdue by now. It is then listed with its age, rounded up.
			if age := after.Sub(claimed); age > 3*time.Second {
				before = claimed.Add(-age)
			}
			require.False(t, listed.Before(before), "listed %v, before the listing at %v", listed, before)
			require.False(t, listed.After(after), "listed %v, after the listing at %v", listed, after)
		}
	}},
}
