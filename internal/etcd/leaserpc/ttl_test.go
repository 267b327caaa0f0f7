package leaserpc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestShortestTTL_IsCachedUntilClientIsClosed(t *testing.T) {
	t.Parallel()

	client := etcdtest.Start(t).Client(t)
	etcd := New(client)
	shortest, err := etcd.ShortestTTL(testContext(t))
	require.NoError(t, err)
	require.Positive(t, shortest)

	// The result outlives the keeper that has asked for it.
	etcd.Close()
	require.Equal(t, shortest, knownShortestTTL(client))

	// It must not keep a closed client in memory.
	require.NoError(t, client.Close())
	require.Eventually(t, func() bool { return knownShortestTTL(client) == 0 }, testTimeout, time.Millisecond)
}
