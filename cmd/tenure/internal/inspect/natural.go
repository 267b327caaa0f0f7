package inspect

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Natural compares names for sorting, with numbers by their value: 2 comes before 10. Names that differ only in leading
// zeros are in byte order.
//
// Views look up partitions by binary search, so this must be a total order for all names, with numbers of any length.
func Natural(a, b string) int {
	for i, j := 0, 0; i < len(a) || j < len(b); {
		switch {
		case i == len(a):
			return -1
		case j == len(b):
			return 1
		case isDigit(a[i]) && isDigit(b[j]):
			var x, y string
			x, i = numberAt(a, i)
			y, j = numberAt(b, j)

			if order := cmp.Or(cmp.Compare(len(x), len(y)), strings.Compare(x, y)); order != 0 {
				return order
			}
		case a[i] != b[j]:
			return cmp.Compare(a[i], b[j])
		default:
			i++
			j++
		}
	}

	return strings.Compare(a, b)
}

// numberAt returns the digits that start at an index, without leading zeros, and the index after them.
func numberAt(text string, start int) (digits string, end int) {
	for start < len(text) && text[start] == '0' {
		start++
	}

	for end = start; end < len(text) && isDigit(text[end]); {
		end++
	}

	return text[start:end], end
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// Sorted returns the keys of a map, sorted by [Natural].
func Sorted[V any](of map[string]V) []string {
	return slices.SortedFunc(maps.Keys(of), Natural)
}
