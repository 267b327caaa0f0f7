package etcdstore

import (
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// A later version of Tenure keeps this one away from a partition by stating a later format in its checkpoint, and away
// from a whole group by stating it in the group's kind. A claim reads the checkpoint anyway. This file adds the kind to
// requests that the store sends anyway.

// getKind returns the operation that reads a group's kind.
func (s *Store) getKind(group tenure.Group) clientv3.Op {
	return clientv3.OpGet(s.session.Keys.Control(group, record.ControlKind))
}

// addFormatCheck makes one attempt of a batch read the group's kind, whether it wins or not. If each did, a third fewer
// claims would fit into a request.
func (s *Store) addFormatCheck(attempts []*attempt) {
	// A member compares the kind whenever it puts its record.
	if s.session.IsManaged() {
		return
	}

	// A confirmation reads nothing, and gains no partition.
	if i := slices.IndexFunc(attempts, func(a *attempt) bool { return a.plan.kind != claimConfirm }); i >= 0 {
		attempts[i].getKind = []clientv3.Op{s.getKind(attempts[i].wanted.Group)}
	}
}

// refusalIn returns the result of [Store.addFormatCheck] for completed attempts.
func refusalIn(attempts []*attempt) error {
	if i := slices.IndexFunc(attempts, func(a *attempt) bool { return a.refusal != nil }); i >= 0 {
		return attempts[i].refusal
	}

	return nil
}

// readsOnlyOthers reports whether the process owns partitions of a group, but not this one.
//
// A Processor lists all checkpoints to open a partition that it has claimed. If a later version's checkpoint of another
// partition failed that listing, the Go SDK would keep its own partition and never read it. Any other caller may use
// each listed position, and must get the error.
func (cs *CheckpointStore) readsOnlyOthers(group tenure.Group, id string) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	if cs.ownershipOf(partitionKey{group: group, id: id}).isKept() {
		return false
	}

	for _, r := range cs.group(group).readers {
		if r.ownership.isKept() {
			return true
		}
	}

	return false
}
