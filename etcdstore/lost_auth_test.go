//go:build integration && unix

package etcdstore

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// A store opens no gRPC stream, for which etcd's client would authenticate again by itself.
func TestReclaim_DropsTokenOfLostEtcd(t *testing.T) {
	t.Parallel()

	// The store's token has a Raft index that the next etcd does not reach within this test.
	etcd := etcdtest.StartProcesses(t, 1)
	operator := etcd.Client(t)
	for range 1000 {
		_, err := operator.Put(t.Context(), "/other", "")
		require.NoError(t, err)
	}

	etcdtest.EnableAuth(t, operator, "secret")
	client := etcd.Client(t, func(cfg *clientv3.Config) {
		cfg.Username = "root"
		cfg.Password = "secret"
		cfg.DialOptions = lease.DialOptions()
	})

	store, err := New(harness.Context(t), client, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close(context.Background()) })

	group := tenure.NewGroup("orders", "billing")
	claims, err := store.Claim(harness.Context(t), group, "alice", []string{"0"}, nil)
	require.NoError(t, err)
	require.NoError(t, claims[0].Checkpoint(harness.Context(t), tenure.At(20)))

	// etcd comes back without data or users, and the store heals it.
	etcd.Wipe(0)
	etcd.Restart(0)
	require.Eventually(t, func() bool {
		won, err := store.Claim(harness.Context(t), group, "alice", []string{"1"}, nil)
		return err == nil && len(won) == 1
	}, harness.Timeout, 100*time.Millisecond)

	// The operator follows the runbook, and enables authentication again.
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")

	stored, err := store.ListCheckpoints(harness.Context(t), group)
	require.NoError(t, err)
	require.Len(t, stored, 1)
}
