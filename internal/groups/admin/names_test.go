package admin

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

func TestListNames_EqualsListGroups(t *testing.T) {
	t.Parallel()

	ctx := harness.Context(t)
	client := etcdtest.Start(t).Client(t)
	s := startStore(t, client, nil).Store

	const checkpoint = `{"sequence_number":1}`
	var puts []clientv3.Op
	put := func(key, value string) { puts = append(puts, clientv3.OpPut(record.DefaultPrefix+"/"+key, value)) }

	// One group has more keys than a page, and there are more groups than operations in a transaction.
	for i := range skimPageSize + 10 {
		put(fmt.Sprintf("local/a/large/checkpoint/%d", i), checkpoint)
	}

	for i := range txn.DefaultMaxOps + 10 {
		put(fmt.Sprintf("local/a/large-%d/checkpoint/0", i), checkpoint)
		put(fmt.Sprintf("local/a/large%d/checkpoint/0", i), checkpoint)
	}

	put("local/b/damaged/checkpoint/0", checkpoint)
	put("local/b/damaged/checkpoint/1", "{")
	put("local/b/later/checkpoint/0", `{"format":99}`)
	put("apisix/routes/eu/upstream/1", "{}")
	put("no group", "")

	for some := range slices.Chunk(puts, txn.DefaultMaxOps) {
		_, err := client.Txn(ctx).Then(some...).Commit()
		require.NoError(t, err)
	}

	all, err := ListGroups(ctx, s)
	require.NoError(t, err)

	var want []tenure.Group
	for _, snapshot := range all {
		want = append(want, snapshot.Group)
	}

	names, err := ListNames(ctx, s)
	require.NoError(t, err)
	require.Equal(t, want, names)
}
