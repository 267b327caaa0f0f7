package groups

import clientv3 "go.etcd.io/etcd/client/v3"

// The transactions of this package consist of these compares, those of package txn, and Session.Fence. They guard
// against two things. Another client may write between our read and our transaction. And a request without a response
// is sent again, so a copy of it may arrive after it has already succeeded, or long after we have moved on.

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
