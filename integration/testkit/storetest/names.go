package storetest

import (
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

var names = []test{
	{name: "an empty name is refused before anything is sent", run: func(t *scope) {
		for field, empty := range map[string]func(*tenure.Ownership){
			"Namespace":   func(o *tenure.Ownership) { o.Namespace = "" },
			"Stream":      func(o *tenure.Ownership) { o.Stream = "" },
			"Name":        func(o *tenure.Ownership) { o.Name = "" },
			"PartitionID": func(o *tenure.Ownership) { o.PartitionID = "" },
		} {
			claims := t.ownerships("ann", "0", "1", "2")
			empty(&claims[1])
			won, err := t.a.ClaimOwnership(t.Context(), claims)
			t.refused(err, "[1]."+field)
			require.Empty(t, won)
			at := t.checkpoint(claims[1].PartitionID, 1)
			at.Group = claims[1].Group
			t.refused(t.a.UpdateCheckpoint(t.Context(), at), field)
			if field != "PartitionID" {
				_, err = t.a.ListOwnership(t.Context(), at.Group)
				t.refused(err, field)
				_, err = t.a.ListCheckpoints(t.Context(), at.Group)
				t.refused(err, field)
			}
		}
	}},
	{name: "a partition id is any string", run: func(t *scope) {
		ids := []string{
			"0", "00", "-1", "a/b", "a", "a%2Fb", "a%2fb", "%", "%25", " ", "  ", "a b", "a+b", ":", "::", ".", "..", "...",
			"/", "//", "?", "#", "a?b#c", "*", "\\", "'", `"`, "ü", "u\u0308", "\u65e5\u672c", "🙂", "\x00", "\n", "\t", "\u2028",
			"checkpoint", "ownership/0", "control", strings.Repeat("x", 1000),
		}
		won := t.win(t.a, t.ownerships("ann", ids...)...)
		require.Equal(t, ids, partitionsOf(won))
		t.requireOwned(won...)
		want := make([]tenure.Checkpoint, len(ids))
		for i, id := range ids {
			require.NoError(t, t.update(t.a, id, int64(i)))
			want[i] = t.checkpoint(id, int64(i))
		}
		t.requireCheckpoints(t.group, want...)
		renewed := t.win(t.a, won...)
		t.requireOwned(renewed...)
	}},
	{name: "groups whose names begin alike are apart", run: func(t *scope) {
		unique := t.group.Stream + t.group.Namespace
		var groups []tenure.Group
		for _, name := range []string{"a", "a/b", "ab", "a%2fb", "b", "a ", "a/checkpoint", "a/ownership/0"} {
			groups = append(groups,
				tenure.Group{Namespace: name, Stream: unique, Name: "c"},
				tenure.Group{Namespace: unique, Stream: name, Name: "c"},
				tenure.Group{Namespace: unique, Stream: "h", Name: name},
			)
		}
		won := make([]tenure.Ownership, len(groups))
		for i, group := range groups {
			claim := tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "ann"}
			won[i] = t.winOne(t.a, claim)
			at := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(int64(i))}
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), at))
		}
		for i, group := range groups {
			t.requireListed(t.b, group, won[i])
			t.requireCheckpoints(group, tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(int64(i))})
		}
	}},
	{name: "a namespace may name a port", run: func(t *scope) {
		t.group.Namespace = "localhost:" + t.group.Namespace + ":5672"
		won := t.claim(t.a, "ann", "0")
		t.requireOwned(won)
	}},
	{name: "local names in another case mean another group", run: func(t *scope) {
		local := tenure.NewGroup(t.group.Namespace, "billing")
		for i, group := range []tenure.Group{local, tenure.NewGroup(local.Stream, "Billing")} {
			won := t.winOne(t.a, tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "ann"})
			at := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(int64(i))}
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), at))
			t.requireListed(t.b, group, won)
			t.requireCheckpoints(group, at)
		}
	}},
	{name: "names in another case mean the same group and come back as written", run: func(t *scope) {
		won := t.claim(t.a, "Ann", "0")
		for i, group := range spellings(t.group) {
			claim := tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "Bob"}
			require.Empty(t, t.try(t.b, claim), "there is an ownership")
			claim.OwnerID, claim.ETag = won.OwnerID, won.ETag
			won = t.winOne(t.a, claim)
			require.Equal(t, group, won.Group)
			t.requireListed(t.b, group, won)

			at := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(int64(i)).WithOffset("100")}
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), at))
			for _, other := range spellings(t.group) {
				at.Group = other
				t.requireCheckpoints(other, at)
			}
		}
		twice := t.ownerships("Ann", "1", "1")
		twice[1].Group = spellings(t.group)[1]
		_, err := t.a.ClaimOwnership(t.Context(), twice)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	}},
	{name: "partition ids in another case are other partitions", run: func(t *scope) {
		t.claim(t.a, "ann", "p")
		t.claim(t.a, "bob", "P")
		require.Equal(t, []string{"P", "p"}, partitionsOf(t.owned()))
		require.NoError(t, t.update(t.a, "p", 1))
		require.NoError(t, t.update(t.a, "P", 2))
		require.Equal(t, map[string]int64{"p": 1, "P": 2}, t.positions())
	}},
}

// spellings returns a group and its variants with each name in upper case.
func spellings(g tenure.Group) []tenure.Group {
	namespace, hub, group := g, g, g
	namespace.Namespace = strings.ToUpper(g.Namespace)
	hub.Stream = strings.ToUpper(g.Stream)
	group.Name = strings.ToUpper(g.Name)
	return []tenure.Group{g, namespace, hub, group}
}
