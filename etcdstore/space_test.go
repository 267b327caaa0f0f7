package etcdstore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// Claims and checkpoints wait until etcd has space. One warning is logged for all of them, and nothing is lost.
func TestStore_WritesWaitForSpace(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	core, logged := observer.New(zapcore.WarnLevel)
	client := etcd.Client(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second), &Options{Logger: zap.New(core)})
	group := harness.Group(t)
	ids := harness.Partitions(20)
	held := claimAll(t, s, group, "owner", ids[:10])
	etcd.FillUp(t)
	require.True(t, s.session.NoSpace(t.Context()))

	ctx := harness.Context(t)
	done := make(chan error, len(held)+1)
	for _, o := range held {
		go func() { done <- o.Checkpoint(ctx, tenure.At(1)) }()
	}
	go func() {
		won, err := s.Claim(ctx, group, "owner", ids[10:], nil)
		if err == nil && len(won) != 10 {
			err = tenure.ErrOwnershipLost
		}
		done <- err
	}()
	require.Eventually(t, func() bool { return logged.Len() > 0 }, harness.Timeout, 10*time.Millisecond)
	for _, entry := range logged.All() {
		require.Equal(t, "requests to etcd fail (will retry)", entry.Message)
		require.Contains(t, entry.ContextMap()["error"], tenure.ErrNoSpace.Error())
	}
	require.Empty(t, done, "nothing has been given up")

	etcd.FreeSpace(t)
	for range len(held) + 1 {
		require.NoError(t, <-done)
	}
	require.Less(t, logged.Len(), len(held), "once for all")
}
