package etcdsim

import (
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
)

// Snapshot is the state of a simulated etcd at one moment: its keys with their revisions, and its leases.
type Snapshot struct {
	records  *memory
	revision int64
	restores int64 // before it was taken
}

// Snapshot returns the current state.
func (e *Etcd) Snapshot() Snapshot {
	e.mu.Lock()
	defer e.mu.Unlock()

	return Snapshot{records: e.records.clone(), revision: e.kv.Rev(), restores: e.restores}
}

// Restore returns to a snapshot, with the bump that docs/runbooks/etcd-restore.md prescribes: a billion for each
// restore since the snapshot was taken, including this one. Keys get their old ModRevisions back, and leases their full
// TTL.
//
// It takes no time and closes no connection. For the documented procedure, call [Etcd.Stop] a TTL earlier, and
// [Etcd.Start] afterwards.
func (e *Etcd) Restore(s Snapshot) {
	e.mu.Lock()
	earlier := e.restores - s.restores
	e.mu.Unlock()

	e.RestoreWithBump(s, (earlier+1)*1_000_000_000)
}

// RestoreWithBump is "etcdutl snapshot restore --bump-revision BUMP --mark-compacted". The bump is added to the
// snapshot's revision, so one that is too small reuses revisions.
func (e *Etcd) RestoreWithBump(s Snapshot, bump int64) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.restores++

	// etcdutl raises the revision with an empty record, and marks everything before it as compacted.
	bumped := s.revision + bump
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
