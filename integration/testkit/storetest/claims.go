package storetest

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

var claims = []test{
	{name: "a free partition is granted to a claim without etag", run: func(t *scope) {
		won := t.winOne(t.a, tenure.Ownership{Group: t.group, PartitionID: "0", OwnerID: "ann"})
		want := tenure.Ownership{
			Group: t.group, PartitionID: "0", OwnerID: "ann", ETag: won.ETag, LastModifiedTime: won.LastModifiedTime,
			Since: won.Since, Reason: won.Reason, Processor: won.Processor, Host: won.Host, // if the store has them
		}
		require.Equal(t, want, won)
		t.requireOwned(want)
		require.WithinDuration(t, time.Now(), won.LastModifiedTime, time.Minute)
	}},
	{name: "an owned partition is not granted to a claim without etag", run: func(t *scope) {
		t.claim(t.a, "ann", "0")
		t.lose(t.a, t.ownerships("ann", "0")...)
		t.lose(t.b, t.ownerships("bob", "0")...)
	}},
	{name: "the listed etag wins and is rotated", run: func(t *scope) {
		won := t.claim(t.a, "ann", "0")
		listed := t.list(t.b, t.group)
		require.Len(t, listed, 1)
		require.Equal(t, won.ETag, listed[0].ETag)
		t.win(t.a, listed...)
		t.lose(t.a, listed...)
	}},
	{name: "a renewal rotates etag and time", run: func(t *scope) {
		last := t.claim(t.a, "ann", "0")
		for range 10 {
			next := t.winOne(t.a, last)
			require.NotEqual(t, last.ETag, next.ETag)
			require.True(t, next.LastModifiedTime.After(last.LastModifiedTime), "%v, then %v",
				last.LastModifiedTime, next.LastModifiedTime)
			last = next
		}
		t.requireOwned(last)
	}},
	{name: "another owner takes a partition with its etag", run: func(t *scope) {
		first := t.claim(t.a, "ann", "0")
		second := t.winOne(t.b, as("bob", first))
		require.Equal(t, "bob", t.owned()[0].OwnerID)
		t.lose(t.a, first)
		third := t.winOne(t.a, as("ann", second))
		t.lose(t.b, second)
		t.requireOwned(third)
	}},
	{name: "a stale etag loses", run: func(t *scope) {
		first := t.claim(t.a, "ann", "0")
		t.winOne(t.a, first)
		t.lose(t.a, first)
		t.lose(t.b, as("bob", first))
	}},
	{name: "a malformed etag loses", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "owned")
		etags := []string{
			"abc", "non-matching-etag", "007", "+7", "-1", "1e3", "0", "00", "0x10", "1_0", "1.0", " ", "*", `""`, "７",
			strconv.FormatUint(math.MaxUint64, 10), strconv.Itoa(math.MinInt64), strings.Repeat("9", 4096), "\x00", "\xff",
			"0" + owned.ETag, "+" + owned.ETag, " " + owned.ETag, owned.ETag + " ", `"` + owned.ETag + `"`, owned.ETag + ".0",
		}
		for _, etag := range etags {
			stolen := as("bob", owned)
			stolen.ETag = etag
			free := t.ownerships("bob", "free")[0]
			free.ETag = etag
			t.lose(t.b, stolen, free)
		}
		t.requireOwned(owned)
	}},
	{name: "a lost claim does not stop later ones", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "3")
		stale := t.claim(t.a, "ann", "5")
		t.win(t.a, stale)
		malformed := t.ownerships("bob", "1")[0]
		malformed.ETag = "abc"
		won := t.try(t.b,
			t.ownerships("bob", "9")[0],
			malformed,
			t.ownerships("bob", "2")[0],
			as("bob", stale),
			as("bob", owned),
			t.ownerships("bob", "4")[0],
		)
		require.Equal(t, []string{"9", "2", "3", "4"}, partitionsOf(won))
		require.Equal(t, []string{"2", "3", "4", "5", "9"}, partitionsOf(t.owned()))
	}},
	{name: "one of twenty concurrent claims without etag wins", run: func(t *scope) {
		t.contend(t.ownerships("", harness.Partitions(8)...))
	}},
	{name: "one of twenty concurrent claims with one etag wins", run: func(t *scope) {
		t.contend(t.win(t.a, t.ownerships("ann", harness.Partitions(8)...)...))
	}},
	{name: "claims of nothing win nothing", run: func(t *scope) {
		for _, nothing := range [][]tenure.Ownership{nil, {}} {
			require.Empty(t, t.try(t.a, nothing...))
			won, err := t.a.ClaimOwnership(t.Context(), nothing)
			require.NoError(t, err)
			require.Empty(t, won)
		}
	}},
	{name: "a partition named twice is refused before anything is sent", run: func(t *scope) {
		won, err := t.a.ClaimOwnership(t.Context(), t.ownerships("ann", "0", "1", "0"))
		t.refused(err, "[2].PartitionID")
		require.Empty(t, won)
	}},
	{name: "an oversize owner is refused before anything is sent", run: func(t *scope) {
		won, err := t.a.ClaimOwnership(t.Context(), t.ownerships(strings.Repeat("x", 2<<20), "0"))
		t.refused(err, "[0]")
		require.Empty(t, won)
	}},
	{name: "any owner id is kept", run: func(t *scope) {
		owners := []string{
			"a/b", "%2F", " ", `"`, "\\", "\n", "\x00", "\u65e5\u672c", "\u2028", "<&>", strings.Repeat("x", 1000),
		}
		var claims []tenure.Ownership
		for i, owner := range owners {
			claims = append(claims, t.ownerships(owner, strconv.Itoa(i))...)
		}
		t.requireOwned(t.win(t.a, claims...)...)
	}},
	{name: "the empty owner id relinquishes", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		relinquished := t.winOne(t.a, as("", owned))
		t.requireOwned(relinquished)
		t.lose(t.b, t.ownerships("bob", "0")...)
		t.lose(t.a, owned)
		t.winOne(t.b, as("bob", relinquished))
		require.Equal(t, "bob", t.owned()[0].OwnerID)
	}},
	{name: "an etag has no meaning in another group", run: func(t *scope) {
		first := t.claim(t.a, "ann", "0")
		before := t.owned()
		for name, rename := range map[string]func(*tenure.Group){
			"namespace": func(g *tenure.Group) { g.Namespace += ".other" },
			"hub":       func(g *tenure.Group) { g.Stream += "-other" },
			"group":     func(g *tenure.Group) { g.Name += "-other" },
		} {
			elsewhere := first
			rename(&elsewhere.Group)
			elsewhere.ETag = ""
			second := t.winOne(t.b, as("bob", elsewhere))
			crossed := second
			crossed.ETag = first.ETag
			require.Empty(t, t.try(t.b, crossed), name)
			crossed = first
			crossed.ETag = second.ETag
			require.Empty(t, t.try(t.b, crossed), name)
			t.requireListed(t.a, elsewhere.Group, second)
		}
		require.Equal(t, before, t.owned())
	}},
	{name: "one call claims in several groups", run: func(t *scope) {
		claims := t.ownerships("ann", "0", "0", "0")
		claims[1].Stream = "invoices"
		claims[2].Name = "billing"
		for _, won := range t.win(t.a, claims...) {
			t.requireListed(t.b, won.Group, won)
		}
	}},
	{name: "more than a thousand partitions are claimed in one call", run: func(t *scope) {
		const n = 1100
		ids := harness.Partitions(n)
		won := t.win(t.a, t.ownerships("ann", ids...)...)
		t.requireOwned(won...)
		renewed := t.win(t.a, won...)
		t.requireOwned(renewed...)

		free := []string{"new 0", "new 1", "new 2"}
		some := slices.Insert(slices.Clone(ids), n, free[2])
		some = slices.Insert(some, n/2, free[1])
		some = slices.Insert(some, 0, free[0])
		require.Equal(t, free, partitionsOf(t.try(t.b, t.ownerships("bob", some...)...)))
		for i := range renewed {
			if i%2 == 1 {
				renewed[i] = won[i] // stale by now
			}
		}
		taken := t.try(t.b, renewed...)
		require.Len(t, taken, n/2)
		for i, w := range taken {
			require.Equal(t, ids[2*i], w.PartitionID)
		}
	}},
	{name: "an etag whose record has gone wins", run: func(t *scope) {
		gone := t.win(t.a, t.ownerships("ann", "0", "1", "2")...)
		t.vanish("0")
		t.vanish("1")
		t.claim(t.b, "bob", "1")
		won := t.try(t.a, gone...)
		require.Equal(t, []string{"0", "2"}, partitionsOf(won), "what is free, and what is held under that etag")
		require.Equal(t, "bob", t.owned()[1].OwnerID)
		require.Empty(t, t.try(t.b, as("bob", gone[0])), "it is held again, under another etag")
	}},
	{name: "a context that has ended gives its error", run: func(t *scope) {
		calls := map[string]func(context.Context) error{
			"ClaimOwnership": func(ctx context.Context) error {
				won, err := t.a.ClaimOwnership(ctx, t.ownerships("ann", "0"))
				require.Empty(t, won)
				return err
			},
			"ListOwnership": func(ctx context.Context) error {
				_, err := t.a.ListOwnership(ctx, t.group)
				return err
			},
			"ListCheckpoints": func(ctx context.Context) error {
				_, err := t.a.ListCheckpoints(ctx, t.group)
				return err
			},
			"UpdateCheckpoint": func(ctx context.Context) error {
				return t.a.UpdateCheckpoint(ctx, t.checkpoint("0", 1))
			},
		}
		for name, call := range calls {
			cancelled, cancel := context.WithCancel(t.Context())
			cancel()
			require.ErrorIs(t, call(cancelled), context.Canceled, name)
			late, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
			require.ErrorIs(t, call(late), context.DeadlineExceeded, name)
			cancel()
		}
		require.Empty(t, t.owned())
		require.Empty(t, t.positions())
	}},
}

func partitionsOf(ownerships []tenure.Ownership) []string {
	ids := make([]string, len(ownerships))
	for i, o := range ownerships {
		ids[i] = o.PartitionID
	}
	return ids
}

// contend makes claims from twenty concurrent callers, half of them on each store. It requires that exactly one wins
// each partition, and that both stores list the same owner.
func (t *scope) contend(claims []tenure.Ownership) {
	const callers = 20
	won := make([][]tenure.Ownership, callers)
	errs := make([]error, callers)
	var calls sync.WaitGroup
	start := make(chan struct{})
	for i := range callers {
		store := []CheckpointStore{t.a, t.b}[i%2]
		mine := slices.Clone(claims)
		for j := range mine {
			mine[j].OwnerID = fmt.Sprintf("owner %d", i)
		}
		calls.Go(func() {
			<-start
			won[i], errs[i] = store.ClaimOwnership(t.Context(), mine)
		})
	}
	close(start)
	calls.Wait()
	for _, err := range errs {
		require.NoError(t, err)
	}
	winners := slices.Concat(won...)
	require.Len(t, winners, len(claims))
	t.requireOwned(winners...)
}

// refused requires an argument error that names the field, and that the call has stored nothing.
func (t *scope) refused(err error, field string) {
	t.Helper()
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	var argument *tenure.ArgumentError
	require.ErrorAs(t, err, &argument)
	require.Contains(t, err.Error(), field)
	require.Empty(t, t.owned())
	require.Empty(t, t.positions())
}
