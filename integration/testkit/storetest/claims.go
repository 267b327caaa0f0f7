package storetest

import (
	"context"
	"errors"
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

// claims are the rules of ClaimOwnership. A claim is a compare-and-swap on the ETag, as on Blob storage.
var claims = []test{
	{name: "an unowned partition is granted to a claim without an etag", run: func(t *scope) {
		claim := t.ownership("ann", "0")
		won := t.winOne(t.a, claim)

		// The result is the claim with an ETag and the current time.
		want := claim
		want.ETag = won.ETag
		want.LastModifiedTime = won.LastModifiedTime
		require.WithinDuration(t, time.Now(), won.LastModifiedTime, time.Minute)

		// The SDK's types lack these fields, so a store need not return them.
		want.Since = won.Since
		want.Reason = won.Reason
		want.Processor = won.Processor
		want.Host = won.Host

		require.Equal(t, want, won)
		t.requireOwned(want)
	}},

	// That includes the owner's own claim.
	{name: "an owned partition is not granted to a claim without an etag", run: func(t *scope) {
		t.claim(t.a, "ann", "0")

		t.lose(t.a, t.ownership("ann", "0"))
		t.lose(t.b, t.ownership("bob", "0"))
	}},

	{name: "a listed etag wins once", run: func(t *scope) {
		won := t.claim(t.a, "ann", "0")

		listed := t.list(t.b, t.group)
		require.Len(t, listed, 1)
		require.Equal(t, won.ETag, listed[0].ETag)

		t.win(t.a, listed...)
		t.lose(t.a, listed...)
	}},

	// Processors judge by the time whether an ownership has expired.
	{name: "each renewal has a new etag and a later time", run: func(t *scope) {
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

	// This is how Processors balance a group.
	{name: "another owner steals a partition with its etag", run: func(t *scope) {
		first := t.claim(t.a, "ann", "0")

		// After the steal, the former owner's renewal loses.
		second := t.winOne(t.b, as("bob", first))
		require.Equal(t, "bob", t.owned()[0].OwnerID)
		t.lose(t.a, first)

		// The same holds when the partition moves back.
		third := t.winOne(t.a, as("ann", second))
		t.lose(t.b, second)
		t.requireOwned(third)
	}},

	{name: "an etag from before a renewal loses", run: func(t *scope) {
		stale := t.claim(t.a, "ann", "0")
		t.winOne(t.a, stale)

		t.lose(t.a, stale)
		t.lose(t.b, as("bob", stale))
	}},

	// It causes no error, which would stop the Processor, and it does not count as an absent ETag.
	{name: "a malformed etag loses", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "owned")

		// The last line has other spellings of the current ETag.
		etags := []string{
			"abc", "non-matching-etag", "007", "+7", "-1", "1e3", "0", "00", "0x10", "1_0", "1.0", " ", "*", `""`, "７",
			strconv.FormatUint(math.MaxUint64, 10), strconv.Itoa(math.MinInt64), strings.Repeat("9", 4096), "\x00", "\xff",
			"0" + owned.ETag, "+" + owned.ETag, " " + owned.ETag, owned.ETag + " ", `"` + owned.ETag + `"`, owned.ETag + ".0",
		}

		for _, etag := range etags {
			t.lose(t.b,
				withETag(etag, as("bob", owned)),
				withETag(etag, t.ownership("bob", "unowned")),
			)
		}

		t.requireOwned(owned)
	}},

	{name: "a lost claim does not stop later ones", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "3")
		stale := t.claim(t.a, "ann", "5")
		t.win(t.a, stale)

		// One call mixes claims that win with a malformed one and a stale one.
		won := t.try(t.b,
			t.ownership("bob", "9"),
			withETag("abc", t.ownership("bob", "1")),
			t.ownership("bob", "2"),
			as("bob", stale),
			as("bob", owned),
			t.ownership("bob", "4"),
		)

		// The winners are returned in the order of the call.
		require.Equal(t, []string{"9", "2", "3", "4"}, partitionsOf(won))
		require.Equal(t, []string{"2", "3", "4", "5", "9"}, partitionsOf(t.owned()))
	}},

	{name: "one of twenty concurrent claims without an etag wins", run: func(t *scope) {
		unowned := t.ownerships("", harness.Partitions(8)...)

		winners := t.contend(unowned)

		require.Len(t, winners, len(unowned))
		t.requireOwned(winners...)
	}},

	{name: "one of twenty concurrent claims with the same etag wins", run: func(t *scope) {
		owned := t.win(t.a, t.ownerships("ann", harness.Partitions(8)...)...)

		winners := t.contend(owned)

		require.Len(t, winners, len(owned))
		t.requireOwned(winners...)
	}},

	{name: "a call without claims succeeds", run: func(t *scope) {
		require.Empty(t, t.try(t.a))
		require.Empty(t, t.try(t.a, []tenure.Ownership{}...))
	}},

	{name: "a duplicate partition is rejected before anything is sent", run: func(t *scope) {
		won, err := t.a.ClaimOwnership(t.Context(), t.ownerships("ann", "0", "1", "0"))

		t.requireInvalid(err, "[2].PartitionID")
		require.Empty(t, won)
	}},

	{name: "an oversize owner id is rejected before anything is sent", run: func(t *scope) {
		won, err := t.a.ClaimOwnership(t.Context(), t.ownerships(strings.Repeat("x", 2<<20), "0"))

		t.requireInvalid(err, "[0]")
		require.Empty(t, won)
	}},

	{name: "an owner id is any string", run: func(t *scope) {
		owners := []string{
			"a/b", "%2F", " ", `"`, "\\", "\n", "\x00", "\u65e5\u672c", "\u2028", "<&>", strings.Repeat("x", 1000),
		}

		claims := make([]tenure.Ownership, len(owners))
		for i, owner := range owners {
			claims[i] = t.ownership(owner, strconv.Itoa(i))
		}

		t.requireOwned(t.win(t.a, claims...)...)
	}},

	{name: "an empty owner id relinquishes", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")

		// The record stays, without an owner and with a new ETag.
		relinquished := t.winOne(t.a, as("", owned))
		t.requireOwned(relinquished)

		// So the next claim needs that ETag.
		t.lose(t.b, t.ownership("bob", "0"))
		t.lose(t.a, owned)
		t.winOne(t.b, as("bob", relinquished))
		require.Equal(t, "bob", t.owned()[0].OwnerID)
	}},

	{name: "an etag has no meaning in another group", run: func(t *scope) {
		here := t.claim(t.a, "ann", "0")
		before := t.owned()

		for _, other := range []tenure.Group{
			{Namespace: t.group.Namespace + ".other", Stream: t.group.Stream, Name: t.group.Name},
			{Namespace: t.group.Namespace, Stream: t.group.Stream + "-other", Name: t.group.Name},
			{Namespace: t.group.Namespace, Stream: t.group.Stream, Name: t.group.Name + "-other"},
		} {
			// The same partition is unowned in a group that differs in one name.
			there := t.winOne(t.b, tenure.Ownership{Group: other, PartitionID: "0", OwnerID: "bob"})

			// Neither ownership can be claimed with the ETag of the other.
			require.Empty(t, t.try(t.b, withETag(here.ETag, there)), other)
			require.Empty(t, t.try(t.b, withETag(there.ETag, here)), other)
			t.requireListed(t.a, other, there)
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

	// They do not fit into one transaction of etcd. Each result must still belong to its own claim.
	{name: "more than a thousand partitions are claimed in one call", run: func(t *scope) {
		const count = 1100
		ids := harness.Partitions(count)

		// One owner claims and renews all of them.
		stale := t.win(t.a, t.ownerships("ann", ids...)...)
		t.requireOwned(stale...)
		current := t.win(t.a, stale...)
		t.requireOwned(current...)

		// Without ETags, another owner wins only the unowned ones at the start, in the middle and at the end of its call.
		mixed := slices.Concat([]string{"new 0"}, ids[:count/2], []string{"new 1"}, ids[count/2:], []string{"new 2"})
		won := t.try(t.b, t.ownerships("bob", mixed...)...)
		require.Equal(t, []string{"new 0", "new 1", "new 2"}, partitionsOf(won))

		// If every second ETag is stale, exactly the other claims win.
		for i := 1; i < count; i += 2 {
			current[i] = stale[i]
		}

		won = t.try(t.b, current...)
		require.Len(t, won, count/2)
		for i, ownership := range won {
			require.Equal(t, ids[2*i], ownership.PartitionID)
		}
	}},

	// A record may expire with its lease between a Processor's listing and its claim.
	{name: "the etag of a deleted record wins while the partition is unowned", run: func(t *scope) {
		owned := t.win(t.a, t.ownerships("ann", "0", "1", "2")...)

		// Two of three records are deleted, and another owner claims one of these partitions.
		t.deleteOwnership("0")
		t.deleteOwnership("1")
		t.claim(t.b, "bob", "1")

		// The renewal wins the unowned partition, and the one whose record is unchanged.
		won := t.try(t.a, owned...)
		require.Equal(t, []string{"0", "2"}, partitionsOf(won))
		require.Equal(t, "bob", t.owned()[1].OwnerID)

		// Now that there is a record again, the old ETag loses.
		require.Empty(t, t.try(t.b, as("bob", owned[0])))
	}},

	{name: "calls with a canceled context return its error", run: func(t *scope) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		t.requireAllCallsFail(ctx, context.Canceled)
	}},

	{name: "calls after their deadline return its error", run: func(t *scope) {
		ctx, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
		defer cancel()

		t.requireAllCallsFail(ctx, context.DeadlineExceeded)
	}},
}

// contend makes the same claims for twenty owners concurrently, half of them on each store. It returns all that win.
func (t *scope) contend(claims []tenure.Ownership) []tenure.Ownership {
	t.Helper()
	const callers = 20
	won := make([][]tenure.Ownership, callers)
	errs := make([]error, callers)

	var calls sync.WaitGroup
	start := make(chan struct{})
	for i := range callers {
		store := []CheckpointStore{t.a, t.b}[i%2]
		own := slices.Clone(claims)
		for j := range own {
			own[j].OwnerID = fmt.Sprintf("owner %d", i)
		}

		calls.Go(func() {
			<-start
			won[i], errs[i] = store.ClaimOwnership(t.Context(), own)
		})
	}

	close(start)
	calls.Wait()
	require.NoError(t, errors.Join(errs...))

	return slices.Concat(won...)
}

// requireAllCallsFail requires that each of the four calls returns an error with a context, and stores nothing.
func (t *scope) requireAllCallsFail(ctx context.Context, want error) {
	t.Helper()

	won, err := t.a.ClaimOwnership(ctx, t.ownerships("ann", "0"))
	require.ErrorIs(t, err, want, "ClaimOwnership")
	require.Empty(t, won)

	_, err = t.a.ListOwnership(ctx, t.group)
	require.ErrorIs(t, err, want, "ListOwnership")

	_, err = t.a.ListCheckpoints(ctx, t.group)
	require.ErrorIs(t, err, want, "ListCheckpoints")

	require.ErrorIs(t, t.a.UpdateCheckpoint(ctx, t.checkpoint("0", 1)), want, "UpdateCheckpoint")

	require.Empty(t, t.owned())
	require.Empty(t, t.positions())
}
