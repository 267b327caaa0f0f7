package paged

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure/internal/record"
)

func numbered(from, to int) (ids []string) {
	for i := from; i < to; i++ {
		ids = append(ids, fmt.Sprintf("%06d", i))
	}

	return ids
}

// newSet returns a set as its first writer stores it.
func newSet(t *testing.T, ids []string, size Size) Set {
	t.Helper()

	edit, err := Set{}.Edit(Page{Partitions: ids}, size)
	require.NoError(t, err)

	return edit.After(edit.Steps())
}

// Writers change a set at random, and may stop after any step. The next one starts from what etcd then has.
func TestEdit_LosesNoPartitionWhereverItStops(t *testing.T) {
	t.Parallel()

	rapid.Check(t, func(t *rapid.T) {
		var records Records
		var stored Set

		for range 8 {
			want := drawPage(t)
			edit, err := stored.Edit(want, Size(rapid.IntRange(0, 3).Draw(t, "size")))
			require.NoError(t, err)

			// etcd applies the first steps.
			steps := rapid.IntRange(1, edit.Steps()).Draw(t, "steps")
			for _, op := range edit.Ops("head", 0, steps) {
				_, n, _ := SplitKey(string(op.KeyBytes()))
				if op.IsPut() {
					records.PutPage(n, &mvccpb.KeyValue{Value: op.ValueBytes()})
				} else {
					records.PutPage(n, nil)
				}
			}

			// With the head that they come with, the records are a valid set, and no page is left over.
			after := edit.After(steps)
			next, err := records.Set(after.Head, len(after.Pages))
			require.NoError(t, err)
			require.Len(t, records.pages, len(after.Pages))

			// It has all partitions that stay, and none that is in neither version.
			before, got := stored.Union().Partitions, next.Union()
			for _, id := range want.Partitions {
				require.True(t, slices.Contains(got.Partitions, id) || !slices.Contains(before, id), id)
			}

			require.Subset(t, slices.Concat(before, want.Partitions), got.Partitions)
			if steps == edit.Steps() {
				require.True(t, want.equal(got), "want %v, got %v", want, got)
			}

			stored = next
		}
	})
}

func drawPage(t *rapid.T) Page {
	var page Page
	hasLoads := rapid.Bool().Draw(t, "has loads")

	for _, id := range numbered(0, 16) {
		if !rapid.Bool().Draw(t, "has "+id) {
			continue
		}

		page.Partitions = append(page.Partitions, id)
		if hasLoads {
			page.Loads = append(page.Loads, rapid.Int64Range(0, 2).Draw(t, "load"))
		}
	}

	return page
}

func TestEdit_ReplacementWritesOnePage(t *testing.T) {
	t.Parallel()

	set := newSet(t, numbered(0, 10_000), DefaultSize)
	edit, err := set.Edit(Page{Partitions: numbered(1, 10_001)}, DefaultSize)
	require.NoError(t, err)

	require.Equal(t, 1, edit.Steps())
	require.Equal(t, 64, edit.Written())
}

func TestEdit_ShortSetHasNoPages(t *testing.T) {
	t.Parallel()

	require.Empty(t, newSet(t, numbered(0, 256), DefaultSize).Pages)
	require.Len(t, newSet(t, numbered(0, 257), DefaultSize).Pages, 5)
	require.Empty(t, newSet(t, numbered(0, 10_000), OneRecord).Pages)
}

// JSON needs six bytes for each of these.
func TestEdit_KeepsPagesOfLongIDsReadable(t *testing.T) {
	t.Parallel()

	ids := numbered(0, 64)
	for i := range ids {
		ids[i] += strings.Repeat("\x01", 1000)
	}

	for _, page := range newSet(t, ids, DefaultSize).Pages {
		_, err := DecodePage(record.Encode(page))
		require.NoError(t, err)
	}
}

func TestEdit_RefusesWhatReadersWould(t *testing.T) {
	t.Parallel()

	_, err := Set{}.Edit(Page{Partitions: []string{strings.Repeat("p", record.MaxBytes)}}, DefaultSize)
	require.ErrorIs(t, err, ErrTooLarge)

	_, err = Set{}.Edit(Page{Partitions: numbered(0, MaxPages+1)}, 1)
	require.ErrorIs(t, err, ErrTooLarge)
}

func TestRecords_SetNeedsEachPage(t *testing.T) {
	t.Parallel()

	var records Records
	records.PutPage(0, &mvccpb.KeyValue{Value: []byte(`{"partitions":["a"]}`)})

	// The count is not trusted with an allocation.
	_, err := records.Set(Page{}, 1<<50)
	require.ErrorContains(t, err, "page 1 of 1125899906842624 is missing")

	tooLarge := `{"partitions":["` + strings.Repeat("p", record.MaxBytes) + `"]}`
	for _, corrupt := range []string{``, `{}`, `{"partitions":[""]}`, `{"partitions":[7]}`, tooLarge} {
		records.PutPage(1, &mvccpb.KeyValue{Value: []byte(corrupt)})
		_, err = records.Set(Page{}, 2)
		require.ErrorContains(t, err, "page 1 of 2 is corrupt")
	}

	// A page beyond the count is no part of the set.
	set, err := records.Set(Page{}, 1)
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, set.Union().Partitions)
}

func TestSplitKey_AcceptsOnlyWhatKeyReturns(t *testing.T) {
	t.Parallel()

	head, n, ok := SplitKey(Key("assignment/a", 12))
	require.True(t, ok)
	require.Equal(t, "assignment/a", head)
	require.Equal(t, 12, n)

	for _, key := range []string{"7", "a/", "a/07", "a/+7", "a/-1", "a/x", "a/" + strconv.Itoa(MaxPages)} {
		_, _, ok := SplitKey(key)
		require.False(t, ok, key)
	}
}
