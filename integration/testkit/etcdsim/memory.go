package etcdsim

import (
	"bytes"
	"slices"
	"sync"

	"go.etcd.io/etcd/server/v3/storage/backend"
)

// memory is an in-memory backend for etcd's store. It implements only the methods that the store calls.
//
// As in etcd's real backend, readers do not wait for a write transaction to finish. Waiting would deadlock: the store
// takes the watchers' lock before it finishes a write transaction, and holds the same lock while it reads missed
// events. A reader can see the records of an unfinished transaction, but never asks for a revision that recent.
type memory struct {
	backend.Backend

	writing sync.Mutex // held by the write transaction

	mu      sync.RWMutex                  // held during each access
	buckets map[backend.BucketID][]record // sorted by key
}

type record struct{ key, value []byte }

func (m *memory) ReadTx() backend.ReadTx           { return memoryTx{m} } //nolint:ireturn // etcd defines the type.
func (m *memory) ConcurrentReadTx() backend.ReadTx { return memoryTx{m} } //nolint:ireturn // etcd defines the type.
func (m *memory) BatchTx() backend.BatchTx         { return memoryTx{m} } //nolint:ireturn // etcd defines the type.
func (m *memory) ForceCommit()                     {}
func (m *memory) Size() int64                      { return 0 }
func (m *memory) SizeInUse() int64                 { return 0 }
func (m *memory) OpenReadTxN() int64               { return 0 }

// clone returns a copy that shares only the keys and values, which never change.
func (m *memory) clone() *memory {
	m.mu.RLock()
	defer m.mu.RUnlock()

	copied := &memory{buckets: make(map[backend.BucketID][]record, len(m.buckets))}
	for id, records := range m.buckets {
		copied.buckets[id] = slices.Clone(records)
	}

	return copied
}

// memoryTx is a read or write transaction.
type memoryTx struct{ *memory }

func (a memoryTx) Lock()             { a.writing.Lock() }
func (a memoryTx) Unlock()           { a.writing.Unlock() }
func (a memoryTx) LockInsideApply()  { a.writing.Lock() }
func (a memoryTx) LockOutsideApply() { a.writing.Lock() }
func (a memoryTx) RLock()            {}
func (a memoryTx) RUnlock()          {}
func (a memoryTx) Commit()           {}
func (a memoryTx) CommitAndStop()    {}

func (a memoryTx) UnsafeCreateBucket(backend.Bucket) {}
func (a memoryTx) UnsafeDeleteBucket(b backend.Bucket) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.buckets, b.ID())
}

// find returns the index of a key in a bucket, or where to insert it. The caller must hold mu.
func (a memoryTx) find(b backend.Bucket, key []byte) (at int, found bool) {
	return slices.BinarySearchFunc(a.buckets[b.ID()], key, func(r record, key []byte) int {
		return bytes.Compare(r.key, key)
	})
}

func (a memoryTx) UnsafePut(b backend.Bucket, key, value []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	at, found := a.find(b, key)
	if found {
		a.buckets[b.ID()][at].value = value
		return
	}
	a.buckets[b.ID()] = slices.Insert(a.buckets[b.ID()], at, record{key, value})
}

func (a memoryTx) UnsafeSeqPut(b backend.Bucket, key, value []byte) { a.UnsafePut(b, key, value) }

func (a memoryTx) UnsafeDelete(b backend.Bucket, key []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if at, found := a.find(b, key); found {
		a.buckets[b.ID()] = slices.Delete(a.buckets[b.ID()], at, at+1)
	}
}

func (a memoryTx) UnsafeRange(b backend.Bucket, key, end []byte, limit int64) (keys, values [][]byte) {
	a.mu.RLock()
	defer a.mu.RUnlock()
	at, found := a.find(b, key)
	for _, r := range a.buckets[b.ID()][at:] {
		if len(end) == 0 && (!found || len(keys) > 0) || len(end) > 0 && bytes.Compare(r.key, end) >= 0 ||
			limit > 0 && int64(len(keys)) == limit {
			break
		}
		keys, values = append(keys, r.key), append(values, r.value)
	}
	return keys, values
}

func (a memoryTx) UnsafeForEach(b backend.Bucket, visit func(key, value []byte) error) error {
	a.mu.RLock()
	records := slices.Clone(a.buckets[b.ID()])
	a.mu.RUnlock()
	for _, r := range records {
		if err := visit(r.key, r.value); err != nil {
			return err
		}
	}
	return nil
}
