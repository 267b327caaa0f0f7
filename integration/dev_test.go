//go:build integration

package integration_test

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// Two consumers start with --dev and the same folder, and share the partitions without any other setup.
func TestConsume_SharesDevEtcd(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	// Cleanups run in reverse order: this one waits for etcd after the fleet has stopped, before the folder is removed.
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), awaitTimeout)
		defer cancel()
		server := flock.New(filepath.Join(folder, "server")) // etcd locks this file while it runs.
		_, err := server.TryLockContext(ctx, 20*time.Millisecond)
		require.NoError(t, err)
		require.NoError(t, server.Close())
	})
	stream := hub{hubsim.Start(t, hubsim.Options{Partitions: 4, AppendRate: 200})}
	f := newFleet(t, stream, nil, "--dev", "--dev-dir", folder, "--dev-linger", "1s")
	f.start("a")
	f.awaitShared("a")
	f.start("b")
	f.awaitShared("a", "b")
	f.awaitCaughtUp()
	f.leave("a", "b")
	f.requireGuarantees()
}
