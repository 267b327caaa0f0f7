package groups

import (
	"fmt"
	"maps"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
)

// maxPartitionsPerWrite is a soft limit on the partitions that one transaction assigns. Members claim them immediately,
// and etcd processes the next transaction after these claims. Without the limit, leases could expire in the meantime.
const maxPartitionsPerWrite = 2000

// assignmentEdit is the change of one member's assignment.
type assignmentEdit struct {
	owner, key string
	next       *Assignment // nil to delete it
	edit       paged.Edit
}

// assignStep is one step of an assignmentEdit. A transaction can end after any of them.
type assignStep struct {
	of *assignmentEdit
	n  int // its index in the edit
}

func (s assignStep) isLast() bool { return s.n == s.of.edit.Steps()-1 }

// stepsOf returns the steps that write the assignments of a plan.
func (p *Planner) stepsOf(assignments map[string]*Assignment) ([]assignStep, error) {
	var steps []assignStep
	for _, owner := range slices.Sorted(maps.Keys(assignments)) {
		next := assignments[owner]

		var want paged.Page
		if next != nil {
			want = paged.Page{Partitions: next.Partitions, Loads: next.Loads}
		}

		edit, err := p.stored[owner].Edit(want, p.PageSize)
		if err != nil {
			return nil, errAssignmentTooLarge(err)
		}

		key := p.store.Session.Keys.Key(p.group, record.KindAssignment, owner)
		of := &assignmentEdit{owner: owner, key: key, next: next, edit: edit}
		for n := range edit.Steps() {
			steps = append(steps, assignStep{of: of, n: n})
		}
	}

	return steps, nil
}

func errAssignmentTooLarge(cause error) error {
	return fmt.Errorf("%w: a member's assignment does not fit; use more members, or fewer or shorter IDs: %w",
		ErrTooManyPartitions, cause)
}

// batchSize returns how many of the steps the next transaction may have. It ends with the assignment that reaches
// maxPartitionsPerWrite, or within one that has too many steps.
func batchSize(steps []assignStep) int {
	partitions := 0
	for i, s := range steps {
		if !s.isLast() {
			if (s.n+1)%s.of.edit.StepsPerWrite() == 0 {
				return i + 1
			}

			continue
		}

		if partitions += s.of.edit.Written(); partitions >= maxPartitionsPerWrite {
			return i + 1
		}
	}

	return len(steps)
}

// opsOf returns the operations of a transaction with these steps. It puts the head of each assignment that they change,
// even if further steps follow, so that the assignment is valid at each revision.
func opsOf(steps []assignStep) []clientv3.Op {
	var ops []clientv3.Op
	for i, s := range steps {
		of := s.of
		ops = append(ops, of.edit.Ops(of.key, s.n, s.n+1)...)

		switch {
		case s.isLast() && of.next == nil:
			ops = append(ops, clientv3.OpDelete(of.key))
		case s.isLast(), i == len(steps)-1:
			head := encodeAssignmentHead(of.next, of.edit.After(s.n+1), !s.isLast())
			ops = append(ops, clientv3.OpPut(of.key, head))
		}
	}

	return ops
}

// stepsWritten notes how the assignments that these steps have completed are stored. If a plan stops within one, the
// planner reads them all before its next plan.
func (p *Planner) stepsWritten(steps []assignStep) {
	for _, s := range steps {
		switch {
		case !s.isLast():
		case s.of.next == nil:
			delete(p.stored, s.of.owner)
		default:
			p.stored[s.of.owner] = s.of.edit.After(s.n + 1)
		}
	}
}
