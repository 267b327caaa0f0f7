package lost

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
)

// Python's SDK releases a partition as soon as a checkpoint fails, so its gateway does that during an outage.
func TestRelease_InEmptyEtcdKeepsCheckpoint(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		ctx := s.t.Context()
		client, _ := s.etcd.Client()
		store, err := etcdstore.New(ctx, client, &etcdstore.Options{Logger: s.log, Clock: testkit.Clock()})
		require.NoError(s.t, err)
		s.t.Cleanup(func() { _ = store.Close(context.Background()) })

		claims, err := store.Claim(ctx, s.group, "a", []string{"0"}, nil)
		require.NoError(s.t, err)
		require.NoError(s.t, claims[0].Checkpoint(ctx, tenure.At(20)))
		stored := s.record("checkpoint/0")

		// The release reaches the empty etcd before the store has noticed the loss.
		s.etcd.Stop()
		s.comeBackEmptyAfter(0)
		require.NoError(s.t, store.Release(ctx, claims...))

		elapse(settle)
		require.Equal(s.t, stored, s.record("checkpoint/0"))
	})
}
