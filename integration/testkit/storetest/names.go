package storetest

import (
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// names are the rules for the names of groups and partitions, which become parts of etcd keys.
var names = []test{
	{name: "an empty name of a group is rejected before anything is sent", run: func(t *scope) {
		for field, group := range map[string]tenure.Group{
			"Namespace": {Stream: t.group.Stream, Name: t.group.Name},
			"Stream":    {Namespace: t.group.Namespace, Name: t.group.Name},
			"Name":      {Namespace: t.group.Namespace, Stream: t.group.Stream},
		} {
			// One invalid claim fails the valid ones of its call too.
			claims := t.ownerships("ann", "0", "1", "2")
			claims[1].Group = group
			won, err := t.a.ClaimOwnership(t.Context(), claims)
			t.requireInvalid(err, "[1]."+field)
			require.Empty(t, won)

			// The other three calls name the field as well.
			t.requireInvalid(t.a.UpdateCheckpoint(t.Context(), checkpointIn(group, 1)), field)

			_, err = t.a.ListOwnership(t.Context(), group)
			t.requireInvalid(err, field)

			_, err = t.a.ListCheckpoints(t.Context(), group)
			t.requireInvalid(err, field)
		}
	}},

	{name: "an empty partition id is rejected before anything is sent", run: func(t *scope) {
		won, err := t.a.ClaimOwnership(t.Context(), t.ownerships("ann", "0", "", "2"))
		t.requireInvalid(err, "[1].PartitionID")
		require.Empty(t, won)

		t.requireInvalid(t.update(t.a, "", 1), "PartitionID")
	}},

	// The IDs include separators and escapes of keys, the names of other records, and pairs that look alike.
	{name: "a partition id is any string", run: func(t *scope) {
		ids := []string{
			"0", "00", "-1", "a/b", "a", "a%2Fb", "a%2fb", "%", "%25", " ", "  ", "a b", "a+b", ":", "::", ".", "..", "...",
			"/", "//", "?", "#", "a?b#c", "*", "\\", "'", `"`, "ü", "u\u0308", "\u65e5\u672c", "🙂", "\x00", "\n", "\t", "\u2028",
			"checkpoint", "ownership/0", "control", strings.Repeat("x", 1000),
		}

		// Each has its own ownership.
		won := t.win(t.a, t.ownerships("ann", ids...)...)
		require.Equal(t, ids, partitionsOf(won))
		t.requireOwned(won...)

		// Each has its own checkpoint.
		want := make([]tenure.Checkpoint, len(ids))
		for i, id := range ids {
			require.NoError(t, t.update(t.a, id, int64(i)))
			want[i] = t.checkpoint(id, int64(i))
		}

		t.requireCheckpoints(t.group, want...)

		// Each can be renewed.
		renewed := t.win(t.a, won...)
		t.requireOwned(renewed...)
	}},

	// A listing reads a range of keys, which must not include those of a group with a longer name.
	{name: "groups whose names share a prefix are separate", run: func(t *scope) {
		unique := t.group.Stream + t.group.Namespace

		var groups []tenure.Group
		for _, name := range []string{"a", "a/b", "ab", "a%2fb", "b", "a ", "a/checkpoint", "a/ownership/0"} {
			groups = append(groups,
				tenure.Group{Namespace: name, Stream: unique, Name: "c"},
				tenure.Group{Namespace: unique, Stream: name, Name: "c"},
				tenure.Group{Namespace: unique, Stream: "h", Name: name},
			)
		}

		// Each group gets an ownership and a different checkpoint.
		won := make([]tenure.Ownership, len(groups))
		for i, group := range groups {
			won[i] = t.winOne(t.a, tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "ann"})
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), checkpointIn(group, i)))
		}

		// Each lists only its own.
		for i, group := range groups {
			t.requireListed(t.b, group, won[i])
			t.requireCheckpoints(group, checkpointIn(group, i))
		}
	}},

	// The namespace of an emulator does.
	{name: "a namespace may have a port", run: func(t *scope) {
		t.group.Namespace = "localhost:" + t.group.Namespace + ":5672"

		t.requireOwned(t.claim(t.a, "ann", "0"))
	}},

	// Only Event Hubs ignores case. The groups of [tenure.NewGroup] are not in one of its namespaces.
	{name: "local names are case-sensitive", run: func(t *scope) {
		lower := tenure.NewGroup(t.group.Namespace, "billing")
		upper := tenure.NewGroup(lower.Stream, "Billing")

		for i, group := range []tenure.Group{lower, upper} {
			won := t.winOne(t.a, tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "ann"})
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), checkpointIn(group, i)))

			t.requireListed(t.b, group, won)
			t.requireCheckpoints(group, checkpointIn(group, i))
		}
	}},

	{name: "Event Hubs names are case-insensitive, and are returned as the caller spells them", run: func(t *scope) {
		owned := t.claim(t.a, "Ann", "0")

		for i, group := range spellings(t.group) {
			// In each spelling, the partition already has an owner.
			require.Empty(t, t.try(t.b, tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "Bob"}))

			// That owner can renew it in each spelling.
			owned = t.winOne(t.a, tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "Ann", ETag: owned.ETag})
			require.Equal(t, group, owned.Group)
			t.requireListed(t.b, group, owned)

			// A checkpoint that is written in one spelling is listed in all.
			at := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(int64(i)).WithOffset("100")}
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), at))

			for _, other := range spellings(t.group) {
				at.Group = other
				t.requireCheckpoints(other, at)
			}
		}
	}},

	{name: "a partition is a duplicate even if its group is spelled differently", run: func(t *scope) {
		claims := t.ownerships("Ann", "1", "1")
		claims[1].Namespace = strings.ToUpper(t.group.Namespace)

		_, err := t.a.ClaimOwnership(t.Context(), claims)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	}},

	{name: "partition ids are case-sensitive", run: func(t *scope) {
		t.claim(t.a, "ann", "p")
		t.claim(t.a, "bob", "P")
		require.Equal(t, []string{"P", "p"}, partitionsOf(t.owned()))

		require.NoError(t, t.update(t.a, "p", 1))
		require.NoError(t, t.update(t.a, "P", 2))
		require.Equal(t, map[string]int64{"p": 1, "P": 2}, t.positions())
	}},
}

// checkpointIn returns a checkpoint of partition 0 in any group.
func checkpointIn(group tenure.Group, sequenceNumber int) tenure.Checkpoint {
	return tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(int64(sequenceNumber))}
}

// spellings returns a group and its variants with each name in upper case.
func spellings(g tenure.Group) []tenure.Group {
	return []tenure.Group{
		g,
		{Namespace: strings.ToUpper(g.Namespace), Stream: g.Stream, Name: g.Name},
		{Namespace: g.Namespace, Stream: strings.ToUpper(g.Stream), Name: g.Name},
		{Namespace: g.Namespace, Stream: g.Stream, Name: strings.ToUpper(g.Name)},
	}
}
