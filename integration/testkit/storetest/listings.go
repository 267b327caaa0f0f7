package storetest

import (
	"time"

	"github.com/stretchr/testify/require"
)

// listings are the rules of ListOwnership and ListCheckpoints.
var listings = []test{
	{name: "a group without records lists nothing", run: func(t *scope) {
		require.Empty(t, t.list(t.a, t.group))
		require.Empty(t, t.positions())
	}},

	// Both kinds of records are under the group's prefix.
	{name: "each listing has only its own kind of record", run: func(t *scope) {
		t.claim(t.a, "ann", "0")
		require.Empty(t, t.positions())

		require.NoError(t, t.update(t.a, "1", 1))
		require.Equal(t, []string{"0"}, partitionsOf(t.owned()))
	}},

	{name: "each partition is listed once, as its last claim left it", run: func(t *scope) {
		// Of four partitions, one is renewed, one is stolen, and one is relinquished.
		latest := t.win(t.a, t.ownerships("ann", "0", "1", "2", "3")...)
		latest[1] = t.winOne(t.a, latest[1])
		latest[2] = t.winOne(t.b, as("bob", latest[2]))
		latest[3] = t.winOne(t.b, as("", latest[3]))

		// Both stores list the same, regardless of which one made a claim.
		for _, store := range []CheckpointStore{t.a, t.b} {
			listed := t.list(store, t.group)
			require.Equal(t, withoutTimes(latest), withoutTimes(listed))

			for _, ownership := range listed {
				require.False(t, ownership.LastModifiedTime.IsZero())
			}
		}
	}},

	{name: "a listing changes nothing", run: func(t *scope) {
		owned := t.win(t.a, t.ownerships("ann", "0", "1")...)
		require.NoError(t, t.update(t.a, "0", 7))

		for range 3 {
			t.requireOwned(owned...)
			require.Equal(t, map[string]int64{"0": 7}, t.positions())
		}

		// The ETags from before the listings still win.
		t.win(t.a, owned...)
	}},

	// The SDK compares that time with its own clock, so it must not come from the owner's.
	{name: "another process's ownership has the time of the listing", run: func(t *scope) {
		claimed := time.Now()
		t.claim(t.a, "ann", "0")

		for range 2 {
			earliest := time.Now()
			listed := t.list(t.b, t.group)[0].LastModifiedTime
			latest := time.Now()

			// On a busy machine, the renewal may be overdue by now. It is then listed with its age, rounded up.
			if age := latest.Sub(claimed); age > 3*time.Second {
				earliest = claimed.Add(-age)
			}

			require.WithinRange(t, listed, earliest, latest)
			require.Equal(t, time.UTC, listed.Location())
		}
	}},
}
