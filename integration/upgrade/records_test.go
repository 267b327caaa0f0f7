package upgrade

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// records are the contents of etcd, by key. The tests read them without Tenure's decoders, which they put to the test.
type records map[string]*mvccpb.KeyValue

// read returns the records whose keys have a prefix.
func (c *cluster) read(keyPrefix string) records {
	c.t.Helper()

	found, err := c.etcd.Get(c.t.Context(), keyPrefix, clientv3.WithPrefix())
	require.NoError(c.t, err)

	all := make(records)
	for _, kv := range found.Kvs {
		all[string(kv.Key)] = kv
	}

	return all
}

// write puts records on leases with their original IDs, which are part of some keys. It also keeps the order of their
// revisions, because readers compare those.
func (c *cluster) write(all records) {
	c.t.Helper()

	const day = 24 * 60 * 60
	isGranted := map[int64]bool{0: true}
	byRevision := make(map[int64][]clientv3.Op)

	for key, kv := range all {
		if !isGranted[kv.Lease] {
			grant := &etcdserverpb.LeaseGrantRequest{ID: kv.Lease, TTL: day}
			_, err := clientv3.RetryLeaseClient(c.etcd).LeaseGrant(c.t.Context(), grant)
			require.NoError(c.t, err)
			isGranted[kv.Lease] = true
		}

		put := clientv3.OpPut(key, string(kv.Value), clientv3.WithLease(clientv3.LeaseID(kv.Lease)))
		byRevision[kv.ModRevision] = append(byRevision[kv.ModRevision], put)
	}

	for _, revision := range slices.Sorted(maps.Keys(byRevision)) {
		// etcd limits the operations of each nested transaction, and not their sum.
		var nested []clientv3.Op
		for puts := range slices.Chunk(byRevision[revision], 64) {
			nested = append(nested, clientv3.OpTxn(nil, puts, nil))
		}

		_, err := c.etcd.Txn(c.t.Context()).Then(nested...).Commit()
		require.NoError(c.t, err)
	}
}

// revoke revokes a lease, which may be gone already.
func (c *cluster) revoke(lease int64) {
	c.t.Helper()

	if _, err := c.etcd.Revoke(c.t.Context(), clientv3.LeaseID(lease)); err != nil {
		require.ErrorContains(c.t, err, "requested lease not found")
	}
}

// String returns the contents of a records.txt. Keys have no spaces, and values no line breaks.
func (r records) String() string {
	var text strings.Builder
	for _, key := range slices.Sorted(maps.Keys(r)) {
		fmt.Fprintf(&text, "%d %x %s %s\n", r[key].ModRevision, r[key].Lease, key, r[key].Value)
	}

	return text.String()
}

// parseRecords is the inverse of [records.String].
func parseRecords(t *testing.T, text string) records {
	t.Helper()

	all := make(records)
	for line := range strings.Lines(text) {
		columns := strings.SplitN(strings.TrimSuffix(line, "\n"), " ", 4)
		require.Len(t, columns, 4, line)

		kv := &mvccpb.KeyValue{Key: []byte(columns[2]), Value: []byte(columns[3])}
		_, err := fmt.Sscanf(line, "%d %x", &kv.ModRevision, &kv.Lease)
		require.NoError(t, err, line)

		all[columns[2]] = kv
	}

	return all
}

// pagedSet is the union of a head and its pages.
type pagedSet struct {
	Partitions []string
	Loads      []int64
	Pages      int
}

// pagedSet returns the set with the given head, as docs/wire-format.md specifies it, in byte order.
func (r records) pagedSet(t *testing.T, head string) pagedSet {
	t.Helper()

	decode := func(key string) (page pagedSet) {
		require.Contains(t, r, key)
		require.NoError(t, json.Unmarshal(r[key].Value, &page), key)

		return page
	}

	set := decode(head)
	for n := range set.Pages {
		page := decode(fmt.Sprint(head, "/", n))
		set.Partitions = append(set.Partitions, page.Partitions...)
		set.Loads = append(set.Loads, page.Loads...)
	}

	loadOf := make(map[string]int64)
	for i, load := range set.Loads {
		loadOf[set.Partitions[i]] = load
	}

	slices.Sort(set.Partitions)
	for i := range set.Loads {
		set.Loads[i] = loadOf[set.Partitions[i]]
	}

	return set
}
