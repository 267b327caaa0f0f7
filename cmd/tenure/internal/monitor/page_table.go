package monitor

import (
	"cmp"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

// This file is how the monitor filters, sorts and pages the tables of a page.

// pageSize is the number of rows in a response.
const pageSize = 100

// selection is the part of a table that a page shows.
type selection struct {
	filter string // in lower case
	order  string // the name of a column, after a "-" if it is descending; "" for the default order
	page   int    // from 1
}

// rows is a page of a table.
type rows[R any] struct {
	Rows    []R `json:"rows"`
	Total   int `json:"total"`   // without the filter
	Matches int `json:"matches"` // on all pages
	Page    int `json:"page"`    // the nearest to the requested one that exists
	Pages   int `json:"pages"`
	First   int `json:"first"` // the number of the first row, from 1
}

// sortKey is the value of a cell for sorting.
type sortKey struct {
	number float64
	text   string
}

// searchable is what a filter looks at in a row, in lower case.
type searchable struct{ name, owner, state, details string }

// contains reports whether a row matches a filter. One like "state:paused" selects a state.
func (s searchable) contains(filter string) bool {
	state, isState := strings.CutPrefix(filter, "state:")
	if isState && strings.Contains(s.state, strings.TrimSpace(state)) {
		return true
	}

	return strings.Contains(s.name, filter) || strings.Contains(s.owner, filter) ||
		strings.Contains(s.state, filter) || strings.Contains(s.details, filter)
}

// table selects rows. Anyone can send any number of selections, so it keeps what they have in common: one that is new
// takes a few milliseconds for 100,000 rows. A table is not safe for concurrent use.
type table[T any] struct {
	length  int
	at      func(index int) T          // sorted by name
	columns map[string]func(T) sortKey // by name; "" is the default order
	search  func(T) searchable

	orders map[string][]int // the indexes, by order
	texts  []searchable
}

// selectRows returns a page of a table.
func selectRows[T, R any](t *table[T], s selection, rowOf func(T) R) rows[R] {
	indexes := t.sorted(s.order)
	if s.filter != "" {
		indexes = t.filter(indexes, s.filter)
	}

	pages := max(1, (len(indexes)+pageSize-1)/pageSize)
	page := min(max(1, s.page), pages)
	start := (page - 1) * pageSize

	selected := rows[R]{Total: t.length, Matches: len(indexes), Page: page, Pages: pages, First: start + 1}
	for _, i := range indexes[start:min(start+pageSize, len(indexes))] {
		selected.Rows = append(selected.Rows, rowOf(t.at(i)))
	}

	return selected
}

// sorted returns the indexes of all rows in an order. Rows that are equal in it are sorted by name.
func (t *table[T]) sorted(order string) []int {
	name, isDescending := strings.CutPrefix(order, "-")
	if name == "" || t.columns[name] == nil {
		order, name, isDescending = "", "", false
	}

	if known, found := t.orders[order]; found {
		return known
	}

	keys := make([]sortKey, t.length)
	indexes := make([]int, t.length)

	for i := range indexes {
		keys[i] = t.columns[name](t.at(i))
		indexes[i] = i
	}

	slices.SortFunc(indexes, func(a, b int) int {
		byKey := cmp.Or(cmp.Compare(keys[a].number, keys[b].number), inspect.Natural(keys[a].text, keys[b].text))
		if isDescending {
			byKey = -byKey
		}

		return cmp.Or(byKey, a-b)
	})

	if t.orders == nil {
		t.orders = make(map[string][]int)
	}

	t.orders[order] = indexes

	return indexes
}

// filter returns the indexes of the rows that contain a text. A row with exactly that name comes first, or a tenant
// with a short name would be lost among those whose names contain it.
func (t *table[T]) filter(indexes []int, text string) []int {
	if t.texts == nil {
		t.texts = make([]searchable, t.length)
		for i := range t.texts {
			t.texts[i] = t.search(t.at(i))
		}
	}

	var exact, others []int
	for _, i := range indexes {
		switch row := t.texts[i]; {
		case row.name == text:
			exact = append(exact, i)
		case row.contains(text):
			others = append(others, i)
		}
	}

	return slices.Concat(exact, others)
}

func byNumber[N int | int64 | float64](n N) sortKey { return sortKey{number: float64(n)} }

func byText(text string) sortKey { return sortKey{text: text} }

// byValueOf returns a column that is sorted by a number.
func byValueOf[T any](value func(T) float64) func(T) sortKey {
	return func(row T) sortKey { return byNumber(value(row)) }
}
