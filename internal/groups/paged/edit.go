package paged

import (
	"errors"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/record"
)

// Size is the most partitions that a writer puts on one page. The other limits follow from it, so that tests can have
// pages, and writes of several transactions, with a few partitions.
type Size int

const (
	// DefaultSize makes a page of UUIDs 2.5 kB large.
	DefaultSize Size = 64

	// OneRecord gives a set no pages, however long it is. A set that already has pages keeps them.
	OneRecord Size = 0
)

const (
	// maxInHead is the size of the largest set without pages. A member can follow such an assignment without a read.
	maxInHead = 256

	// maxIDBytes limits the IDs of one record. Even if JSON escapes each byte, it stays within [record.MaxBytes].
	maxIDBytes = 32 << 10
)

// ErrTooLarge means that a set cannot be stored in pages.
var ErrTooLarge = errors.New("too large for pages")

// Edit is the steps that turn a set into another. Each puts or deletes one page. A writer applies them in order, in
// one or more transactions, each of which also puts the head of [Edit.After].
type Edit struct {
	before Set
	head   Page // after the last step
	steps  []step
	size   Size
}

type step struct {
	n     int
	page  Page
	value []byte // nil to delete the page, which is then the last
}

// Edit returns the steps after which the set's union is want. It changes as few pages as it can.
//
// Errors: [ErrTooLarge].
func (s Set) Edit(want Page, size Size) (Edit, error) {
	if len(s.Pages) == 0 && size.fitsInHead(want) {
		return Edit{before: s, head: want, size: DefaultSize}, nil
	}

	if size == OneRecord {
		size = DefaultSize
	}

	pages := s.distribute(want, size)
	if len(pages) > MaxPages {
		return Edit{}, fmt.Errorf("%w: %d partitions need over %d pages", ErrTooLarge, len(want.Partitions), MaxPages)
	}

	// New pages come in ascending order and deletions in descending order, so that no step leaves a gap.
	edit := Edit{before: s, size: size}
	for n, page := range pages {
		if n < len(s.Pages) && page.equal(s.Pages[n]) {
			continue
		}

		value := record.Encode(page)
		if len(value) > record.MaxBytes {
			return Edit{}, fmt.Errorf("%w: the ID %.64q has %d bytes", ErrTooLarge, page.Partitions[0], len(page.Partitions[0]))
		}

		edit.steps = append(edit.steps, step{n: n, page: page, value: value})
	}

	for n := len(s.Pages) - 1; n >= len(pages); n-- {
		edit.steps = append(edit.steps, step{n: n})
	}

	return edit, nil
}

func (size Size) fitsInHead(all Page) bool {
	if size == OneRecord {
		return true
	}

	var bytes int
	for _, id := range all.Partitions {
		bytes += len(id)
	}

	return len(all.Partitions) <= min(int(size*size), maxInHead) && bytes <= maxIDBytes
}

// draft is a page that distribute is filling.
type draft struct {
	indexes   []int // of its partitions in the wanted set
	bytes     int   // of their IDs
	isChanged bool
}

func (d *draft) add(i int, id string) {
	d.indexes = append(d.indexes, i)
	d.bytes += len(id)
}

func (d *draft) hasRoom(id string, size Size) bool {
	return len(d.indexes) == 0 || (len(d.indexes) < int(size) && d.bytes+len(id) <= maxIDBytes)
}

// distribute returns the pages for want. A partition that is already on a page stays there.
func (s Set) distribute(want Page, size Size) []Page {
	drafts := make([]draft, 0, len(s.Pages))
	isPlaced := make([]bool, len(want.Partitions))
	for _, page := range s.Pages {
		var kept draft
		for _, id := range page.Partitions {
			if i, isWanted := slices.BinarySearch(want.Partitions, id); isWanted && !isPlaced[i] {
				kept.add(i, id)
				isPlaced[i] = true
			} else {
				kept.isChanged = true
			}
		}

		drafts = append(drafts, kept)
	}

	next := 0 // the first partition that may have no page yet
	skipPlaced := func() (isLeft bool) {
		for next < len(isPlaced) && isPlaced[next] {
			next++
		}

		return next < len(isPlaced)
	}

	fill := func(d *draft) {
		for skipPlaced() && d.hasRoom(want.Partitions[next], size) {
			d.add(next, want.Partitions[next])
			next++
		}
	}

	// The pages that are written anyway come first, then the others, and then new ones.
	for n := range drafts {
		if drafts[n].isChanged {
			fill(&drafts[n])
		}
	}

	for n := 0; skipPlaced(); n++ {
		if n == len(drafts) {
			drafts = append(drafts, draft{})
		}

		fill(&drafts[n])
	}

	for len(drafts) > 0 && len(drafts[len(drafts)-1].indexes) == 0 {
		drafts = drafts[:len(drafts)-1]
	}

	pages := make([]Page, len(drafts))
	for n, d := range drafts {
		pages[n] = want.subset(d.indexes)
	}

	return pages
}

// subset returns the partitions with these indexes, which it sorts.
func (p Page) subset(indexes []int) Page {
	slices.Sort(indexes)

	part := Page{Partitions: make([]string, len(indexes))}
	for j, i := range indexes {
		part.Partitions[j] = p.Partitions[i]
		if p.Loads != nil {
			part.Loads = append(part.Loads, p.load(i))
		}
	}

	return part
}

// Steps returns the number of steps. It is at least 1, because an edit that changes no page still puts the head.
func (e Edit) Steps() int { return max(len(e.steps), 1) }

// StepsPerWrite returns the most steps for one transaction. With the default size, etcd's own limits allow no more.
func (e Edit) StepsPerWrite() int { return int(e.size * e.size) }

// Ops returns the operations of the steps from one index up to another. key is the head's. They do not put the head.
func (e Edit) Ops(key string, from, to int) []clientv3.Op {
	var ops []clientv3.Op
	for _, s := range e.steps[min(from, len(e.steps)):min(to, len(e.steps))] {
		if s.value == nil {
			ops = append(ops, clientv3.OpDelete(Key(key, s.n)))
		} else {
			ops = append(ops, clientv3.OpPut(Key(key, s.n), string(s.value)))
		}
	}

	return ops
}

// After returns the set after the first steps.
func (e Edit) After(steps int) Set {
	// If a set outgrows its head, that keeps its partitions until all of them are on pages.
	set := Set{Head: e.before.Head, Pages: slices.Clone(e.before.Pages)}
	if steps >= len(e.steps) {
		set.Head = e.head
	}

	for _, s := range e.steps[:min(steps, len(e.steps))] {
		switch {
		case s.value == nil:
			set.Pages = set.Pages[:s.n]
		case s.n == len(set.Pages):
			set.Pages = append(set.Pages, s.page)
		default:
			set.Pages[s.n] = s.page
		}
	}

	return set
}

// Written returns the number of partitions in the records that the edit puts.
func (e Edit) Written() int {
	written := len(e.head.Partitions)
	for _, s := range e.steps {
		written += len(s.page.Partitions)
	}

	return written
}
