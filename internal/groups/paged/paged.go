// Package paged stores a long set of partition IDs in several records, so that a change rewrites only a few of them. A
// group's list and its assignments are such paged sets. docs/wire-format.md specifies them.
//
// A set is the union of its head and its pages. The head is the only record of a short set, and states how many pages
// a long one has:
//
//	control/partitions      {"partitions":[],"pages":2}
//	control/partitions/0    {"partitions":["a","d"]}
//	control/partitions/1    {"partitions":["b","c"]}
//
// Three rules make that safe:
//
//   - An ID stays on its page until it leaves the set. So if a change needs several transactions, and its writer stops
//     in between, the set still has each ID that is in both the old and the new version.
//   - Each transaction also puts the head. So the head's ModRevision is that of the whole set: writers compare it, and
//     readers watch it.
//   - If a page is missing or cannot be decoded, the set is corrupt. It is never taken for a shorter one.
//
// [Records] decodes a set, [Reader] follows one in etcd, and [Set.Edit] computes the writes for a change.
//
// A single record would be rewritten for each change, and would have to fit into one request. With a key for each
// partition, the planner would scan all of them every second. If a hash chose the page, the number of pages would have
// to grow with the set, which rewrites all of them.
//
// Collecting changes for a while would make a single record cheaper, but it would still store many times as much as
// pages do, and the limit on its size would stay.
package paged

import (
	"slices"
	"strconv"
	"strings"
)

// MaxPages is the most pages that a set may have. That is enough for four million UUIDs.
const MaxPages = 1 << 16

// Page is a part of a set, or all of it. Its slices are never modified in place.
type Page struct {
	// Partitions are in byte order.
	Partitions []string `json:"partitions"`

	// Loads are the loads of these partitions, or nil. Only assignments have them.
	Loads []int64 `json:"loads,omitempty"`
}

// load returns the load of the ith partition, or 0 if it has none.
func (p Page) load(i int) int64 {
	if i < len(p.Loads) {
		return p.Loads[i]
	}

	return 0
}

func (p Page) equal(other Page) bool {
	return slices.Equal(p.Partitions, other.Partitions) && slices.Equal(p.Loads, other.Loads)
}

// Set is a set as it is stored. The zero value is an empty one.
type Set struct {
	Head  Page // the partitions that are in the head itself
	Pages []Page
}

// Union returns all partitions of the set, with their loads.
func (s Set) Union() Page {
	if len(s.Pages) == 0 {
		return s.Head
	}

	return union(append([]Page{s.Head}, s.Pages...))
}

// union merges pages.
func union(pages []Page) Page {
	var all Page
	var hasLoads bool
	for _, p := range pages {
		all.Partitions = append(all.Partitions, p.Partitions...)
		hasLoads = hasLoads || len(p.Loads) > 0
	}

	// Even if it is empty, the set exists.
	if all.Partitions == nil {
		all.Partitions = []string{}
	}

	slices.Sort(all.Partitions)
	all.Partitions = slices.Compact(all.Partitions)

	if hasLoads {
		all.Loads = make([]int64, len(all.Partitions))
		for _, p := range pages {
			for i, id := range p.Partitions {
				at, _ := slices.BinarySearch(all.Partitions, id)
				all.Loads[at] = p.load(i)
			}
		}
	}

	return all
}

// Key returns the key of page n of the set whose head has the given key.
func Key(head string, n int) string { return head + "/" + strconv.Itoa(n) }

// SplitKey is the strict inverse of [Key]. It only looks at the last segment, so the caller must check the head's key.
func SplitKey(key string) (head string, n int, ok bool) {
	slash := strings.LastIndexByte(key, '/')
	number := key[slash+1:]

	n, err := strconv.Atoi(number)
	isCanonical := err == nil && strconv.Itoa(n) == number
	if slash < 0 || !isCanonical || n < 0 || n >= MaxPages {
		return "", 0, false
	}

	return key[:slash], n, true
}
