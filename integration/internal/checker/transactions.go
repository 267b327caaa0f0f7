package checker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// record identifies an ownership or a checkpoint.
type record struct{ kind, partition string }

// transaction is a member's transaction that got a response.
type transaction struct {
	member.Report

	member string
}

// checkTransactions checks that the transactions of members are linearizable in the order of etcd's revisions. Each
// response must be true at its revision, etcd's history must contain the changes, and no response may have a lower
// revision than one that arrived before the request.
func checkTransactions(run Recording) (transactions int, found Violations) {
	var all []transaction
	for name, reports := range run.Reports {
		for _, r := range reports {
			if r.Kind == member.Transacted && r.Outcome == "" {
				all = append(all, transaction{r, name})
			}
		}
	}
	violated := func(a transaction, what string) {
		found = append(found, Violation{Linear, fmt.Sprintf("%s, from %v to %v, got a response at revision %d %s",
			a.member, a.Began, a.At, a.Transaction.Revision, what)})
	}
	history := newHistory(run.Changes)
	byEnd := slices.SortedFunc(slices.Values(all), func(a, b transaction) int { return cmp.Compare(a.At, b.At) })
	slices.SortFunc(all, func(a, b transaction) int { return cmp.Compare(a.Began, b.Began) })
	known := int64(0) // highest revision of a response before a request began
	for _, a := range all {
		for ; byEnd[0].At < a.Began; byEnd = byEnd[1:] {
			known = max(known, byEnd[0].Transaction.Revision)
		}
		if a.Transaction.Revision < known {
			violated(a, fmt.Sprintf("after a response with revision %d", known))
		}
		for _, untrue := range history.violations(a.Transaction) {
			violated(a, untrue)
		}
	}
	return len(all), found
}

// history holds the changes of each record, in order.
type history map[record][]Change

func newHistory(changes []Change) history {
	h := make(history)
	for _, c := range changes {
		of := record{c.Kind, c.Partition}
		h[of] = append(h[of], c)
	}
	return h
}

// violations returns the false statements in a transaction's response.
func (h history) violations(t *member.Transaction) (found []string) {
	before := t.Revision
	if t.Wrote {
		before--
	}
	for _, p := range t.Parts {
		differs := slices.IndexFunc(p.If, func(r member.Record) bool { return h.at(r, before) != r.Revision })
		switch {
		case p.Succeeded && differs >= 0:
			found = append(found,
				fmt.Sprintf("that %+v holds, but the revision was %d", p.If[differs], h.at(p.If[differs], before)))
		case !p.Succeeded && differs < 0 && !p.OtherCompares:
			found = append(found, fmt.Sprintf("that one of %+v does not hold, but all did", p.If))
		}
		for _, r := range p.Then {
			if p.Succeeded && !h.hasChange(r, t.Revision) {
				found = append(found, fmt.Sprintf("that %+v is changed, but it is not", r))
			}
		}
	}
	return found
}

// at returns the ModRevision of a record at some revision, or 0 if it did not exist.
func (h history) at(r member.Record, revision int64) int64 {
	last := h.last(r, revision)
	if last.Deleted {
		return 0
	}
	return last.Revision
}

// hasChange reports whether the history contains the change r at the given revision.
func (h history) hasChange(r member.Record, revision int64) bool {
	last := h.last(r, revision)
	return last.Revision == revision && last.Deleted == r.Deleted
}

// last returns the last change of a record up to a revision, or a zero Change if there is none.
func (h history) last(r member.Record, revision int64) Change {
	changes := h[record{r.Kind, r.Partition}]
	after, _ := slices.BinarySearchFunc(changes, revision+1, func(c Change, at int64) int {
		return cmp.Compare(c.Revision, at)
	})
	if after == 0 {
		return Change{}
	}
	return changes[after-1]
}
