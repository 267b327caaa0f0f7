package etcdsim

import (
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
)

// Snapshot is the state of a simulated etcd at one moment: its keys with their revisions, and its leases.
type Snapshot struct{ records *memory }

// Snapshot returns the current state.
func (e *Etcd) Snapshot() Snapshot {
	e.mu.Lock()
	defer e.mu.Unlock()

	return Snapshot{records: e.records.clone()}
}

// Restore returns to a snapshot, as "etcdutl snapshot restore --bump-revision N --mark-compacted" does. Keys get their
// old ModRevisions back, and leases their full TTL, but no revision is used twice.
//
// Unlike a real restore, it takes no time and closes no connection.
func (e *Etcd) Restore(s Snapshot) {
	e.mu.Lock()
	defer e.mu.Unlock()

	// etcdutl raises the revision with an empty record, and marks everything before it as compacted.
	bumped := e.kv.Rev() + 1_000_000_000
	e.records = s.records.clone()
	tx := e.records.BatchTx()
	tx.UnsafePut(schema.Key, mvcc.RevToBytes(mvcc.Revision{Main: bumped}, mvcc.NewRevBytes()), []byte{})
	mvcc.UnsafeSetScheduledCompact(tx, bumped)

	// The store attaches the keys to their leases, so those come first.
	e.lessor.Recover(e.records, e.beginDelete)
	if err := e.kv.Restore(e.records); err != nil {
		e.tb.Errorf("etcdsim: restore: %v", err)
	}

	e.lessor.Promote(0)
}
