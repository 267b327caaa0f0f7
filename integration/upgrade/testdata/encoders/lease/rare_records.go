package lease

import clientv3 "go.etcd.io/etcd/client/v3"

// RareRecords returns the operations that put a lock's record, and its holdover on a second lease.
func RareRecords(key string, first, second clientv3.LeaseID) []clientv3.Op {
	held := lockRecord{lease: first, place: 812}
	held.key = recordKey(key, first)
	held.lockValue = lockValue{Holder: "pod-1", Lock: "KZ3F-0123456789abcdef0123456789abcdef"}

	return append(putHoldoverOf(held)(second), clientv3.OpPut(held.key, held.encode(), clientv3.WithLease(first)))
}
