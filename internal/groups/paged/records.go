package paged

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// Records collects the records of one set, in any order. It decodes each page only once. The zero value has none.
type Records struct {
	// Head is the record of the head, or nil. Its other fields depend on the kind of set, so the caller decodes it.
	Head *mvccpb.KeyValue

	pages map[int]decoded // by number, including those beyond the head's count
}

type decoded struct {
	page Page
	err  error
}

// IsEmpty reports whether there is neither a head nor a page.
func (r *Records) IsEmpty() bool { return r.Head == nil && len(r.pages) == 0 }

// IsValidPage reports whether page n exists, and can be decoded.
func (r *Records) IsValidPage(n int) bool {
	page, exists := r.pages[n]
	return exists && page.err == nil
}

// PutPage adds or replaces the record of page n. If kv is nil, it deletes the page.
func (r *Records) PutPage(n int, kv *mvccpb.KeyValue) {
	if kv == nil {
		delete(r.pages, n)
		return
	}

	if r.pages == nil {
		r.pages = make(map[int]decoded)
	}

	page, err := DecodePage(kv.Value)
	r.pages[n] = decoded{page: page, err: err}
}

// Set returns the set whose head has these partitions, and this count of pages. It ignores further pages, which remain
// if another client has deleted an earlier head.
//
// If a page is missing or corrupt, the error is a [*tenure.RecordError] for the head, without a key.
func (r *Records) Set(head Page, count int) (Set, error) {
	// Any client that can write to the group chooses the count, so it must not decide how much we allocate.
	set := Set{Head: head}
	for n := range count {
		found, exists := r.pages[n]
		if !exists {
			return Set{}, &tenure.RecordError{Field: "pages", Err: fmt.Errorf("page %d of %d is missing", n, count)}
		}

		if found.err != nil {
			return Set{}, &tenure.RecordError{Field: "pages", Err: fmt.Errorf("page %d of %d is corrupt", n, count)}
		}

		set.Pages = append(set.Pages, found.page)
	}

	return set, nil
}

// DecodePage decodes the record of a page. The error is a [*tenure.RecordError] without a key.
func DecodePage(value []byte) (Page, error) {
	if len(value) > record.MaxBytes {
		return Page{}, &tenure.RecordError{Err: fmt.Errorf("has %d bytes, want at most %d", len(value), record.MaxBytes)}
	}

	page, err := record.Decode[Page](value)
	switch {
	case err != nil:
		return Page{}, err
	case page.Partitions == nil:
		return Page{}, &tenure.RecordError{Field: "partitions", Err: errors.New("missing")}
	case slices.Contains(page.Partitions, ""):
		return Page{}, &tenure.RecordError{Field: "partitions", Err: errors.New("an id is empty")}
	}

	return page, nil
}
