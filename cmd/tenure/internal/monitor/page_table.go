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
	filter string // see [inspect.Filter]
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

	// Filled names the columns that have a value in any row of the table, even if none on this page has.
	Filled []string `json:"filled"`
}

// sortKey is the value of a cell for sorting.
type sortKey struct {
	number float64
	text   string

	isEmpty bool // the cell shows nothing, or that its value is unknown
}

// table selects rows. Anyone can send any number of selections, so it keeps what they have in common: one that is new
// takes a few milliseconds for 100,000 rows. A table is not safe for concurrent use.
type table[T any] struct {
	length  int
	at      func(index int) T          // sorted by name
	columns map[string]func(T) sortKey // by name; "" is the default order
	search  func(T) inspect.Searchable

	orders map[string][]int // the indexes, by order
	texts  []inspect.Searchable
	filled []string
}

// selectRows returns a page of a table.
func selectRows[T, R any](t *table[T], s selection, rowOf func(T) R) rows[R] {
	indexes := t.sorted(s.order)
	if s.filter != "" {
		indexes = t.filter(indexes, s)
	}

	pages := max(1, (len(indexes)+pageSize-1)/pageSize)
	page := min(max(1, s.page), pages)
	start := (page - 1) * pageSize

	selected := rows[R]{Total: t.length, Matches: len(indexes), Page: page, Pages: pages, First: start + 1}
	selected.Filled = t.filledColumns()

	for _, i := range indexes[start:min(start+pageSize, len(indexes))] {
		selected.Rows = append(selected.Rows, rowOf(t.at(i)))
	}

	return selected
}

// filledColumns returns [rows].Filled.
func (t *table[T]) filledColumns() []string {
	if t.filled != nil {
		return t.filled
	}

	t.filled = []string{}
	empty := slices.DeleteFunc(inspect.Sorted(t.columns), func(name string) bool { return name == "" })

	for i := 0; i < t.length && len(empty) > 0; i++ {
		row := t.at(i)
		empty = slices.DeleteFunc(empty, func(name string) bool {
			isFilled := !t.columns[name](row).isEmpty
			if isFilled {
				t.filled = append(t.filled, name)
			}

			return isFilled
		})
	}

	slices.Sort(t.filled)

	return t.filled
}

// isDefault reports whether an order names no column.
func (t *table[T]) isDefault(order string) bool {
	name := strings.TrimPrefix(order, "-")
	return name == "" || t.columns[name] == nil
}

// sorted returns the indexes of all rows in an order. Empty cells come last in both directions, and rows that are equal
// are sorted by name.
func (t *table[T]) sorted(order string) []int {
	if t.isDefault(order) {
		order = ""
	}

	name, isDescending := strings.CutPrefix(order, "-")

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
		switch {
		case keys[a].isEmpty && !keys[b].isEmpty:
			return 1
		case !keys[a].isEmpty && keys[b].isEmpty:
			return -1
		}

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

// filter returns the indexes of the rows that match. Unless the user has chosen an order, a row with exactly that name
// comes first, or a tenant with a short name would be lost among those whose names contain it.
func (t *table[T]) filter(indexes []int, s selection) []int {
	if t.texts == nil {
		t.texts = make([]inspect.Searchable, t.length)
		for i := range t.texts {
			t.texts[i] = t.search(t.at(i))
		}
	}

	filter := inspect.ParseFilter(s.filter)
	hasDefaultOrder := t.isDefault(s.order)

	var exact, others []int
	for _, i := range indexes {
		switch row := &t.texts[i]; {
		case hasDefaultOrder && filter.IsName(row):
			exact = append(exact, i)
		case filter.Matches(row):
			others = append(others, i)
		}
	}

	return slices.Concat(exact, others)
}

// byNumber returns the key of a number. A negative one is unknown.
func byNumber[N int | int64 | float64](n N) sortKey {
	return sortKey{number: float64(n), isEmpty: n < 0}
}

func byText(text string) sortKey { return sortKey{text: text, isEmpty: text == ""} }

// byValueOf returns a column that is sorted by a number.
func byValueOf[T any](value func(T) float64) func(T) sortKey {
	return func(row T) sortKey { return byNumber(value(row)) }
}
