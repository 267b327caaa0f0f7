package etcdstore

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// While etcd is out of space, claims and checkpoints wait instead of failing. The store warns about it, but not once
// for each call.
func TestStore_WritesWaitForSpace(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	client := etcd.Client(t)
	core, logged := observer.New(zapcore.WarnLevel)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second), &Options{Logger: zap.New(core)})

	group := harness.Group(t)
	partitions := harness.Partitions(20)
	owned := claimAll(t, s, group, "owner", partitions[:10])
	unowned := partitions[10:]

	// etcd runs out of space.
	etcd.FillUp(t)
	require.True(t, s.session.NoSpace(t.Context()))

	// The owner writes a checkpoint for each of its partitions, and claims the others.
	ctx := harness.Context(t)
	calls := len(owned) + 1
	returned := make(chan error, calls)
	for _, claim := range owned {
		go func() { returned <- claim.Checkpoint(ctx, tenure.At(1)) }()
	}
	go func() {
		won, err := s.Claim(ctx, group, "owner", unowned, nil)
		if err == nil && len(won) != len(unowned) {
			err = fmt.Errorf("won %d of %d partitions", len(won), len(unowned))
		}
		returned <- err
	}()

	// The store logs the reason, and all calls keep waiting.
	require.Eventually(t, func() bool { return logged.Len() > 0 }, harness.Timeout, 10*time.Millisecond)
	for _, warning := range logged.All() {
		require.Equal(t, "requests to etcd fail (will retry)", warning.Message)
		require.Contains(t, warning.ContextMap()["error"], tenure.ErrNoSpace.Error())
	}
	require.Empty(t, returned)

	// An operator frees space, and all calls succeed.
	etcd.FreeSpace(t)
	for range calls {
		require.NoError(t, <-returned)
	}
	require.Less(t, logged.Len(), len(owned), "the calls share their warnings")
}
