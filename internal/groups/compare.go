package groups

import clientv3 "go.etcd.io/etcd/client/v3"

// The transactions of this package consist of these compares, txn.Unchanged and Session.Fence. They guard against two
// things. Another client may write between our read and our transaction. And a request without a response is sent
// again, so a copy of it may arrive after it has already succeeded, or long after we have moved on.

// exists requires that there is a record at key.
func exists(key string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), ">", 0)
}

// onLease requires that the record at key is attached to a lease.
func onLease(key string, id clientv3.LeaseID) clientv3.Cmp {
	return clientv3.Compare(clientv3.LeaseValue(key), "=", id)
}

// missingOrUnleased requires that there is no record at key, or only one that has lost its lease.
func missingOrUnleased(key string) clientv3.Cmp { return onLease(key, clientv3.NoLease) }

// notPutSince requires that the record at key, if there is one, was last put at or before a revision. Unlike
// txn.Unchanged, it still succeeds after a deletion.
func notPutSince(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "<", revision+1)
}

// nonePutSince is notPutSince for all keys with a prefix.
func nonePutSince(prefix string, revision int64) clientv3.Cmp {
	return notPutSince(prefix, revision).WithPrefix()
}
