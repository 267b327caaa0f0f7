//go:build integration && sdks

package gateway

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/record"
)

// Go and Python count the partitions once, and claim expired ones only up to their share of that number.
func TestGrowth_StalledClientsRegainAllPartitions(t *testing.T) {
	t.Parallel()

	for name, clients := range map[string][]client{
		"one-python":  {python},
		"two-pythons": {python, pythonAsyncio},
		"one-go":      {golang},
		"mixed":       {golang, python},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFleetAt(t, hubsim.Options{Partitions: 2, AppendRate: 8})
			f.expiration = shortExpiration

			consumers := make([]*consumer, len(clients))
			for i, of := range clients {
				consumers[i] = f.serve(fmt.Sprintf("%s-%d", of.name, i), of)
			}
			f.awaitBalanced(consumers...)

			// The hub grows. The gateways notice within a minute, and offer the new partitions.
			f.partitions = 8
			f.hub.Grow(f.partitions)
			f.awaitBalanced(consumers...)

			// All clients stall until their ownerships have expired.
			for _, c := range consumers {
				c.signalClient(syscall.SIGSTOP)
			}
			expiredAt := f.awaitAllExpired()
			for _, c := range consumers {
				c.signalClient(syscall.SIGCONT)
			}

			// Checkpoints alone prove nothing: Python keeps its readers until its next round, and Go until they fail.
			f.awaitAllClaimedAfter(expiredAt)
			f.awaitBalanced(consumers...)
			f.verify()
		})
	}
}

// awaitAllExpired waits until the gateways state that all ownerships have expired, and returns etcd's revision.
func (f *fleet) awaitAllExpired() (revision int64) {
	f.t.Helper()

	// Stated ages are rounded up by less than this.
	const rounding = 4 * time.Second

	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		found, err := f.client.Get(f.t.Context(), f.prefix(record.KindProcessor), clientv3.WithPrefix())
		require.NoError(t, err)
		revision = found.Header.Revision

		expired := make(map[string]bool)
		for _, kv := range found.Kvs {
			stated, err := record.Decode[record.Processor](kv.Value)
			require.NoError(t, err)

			for id, overdue := range stated.Overdue {
				require.Greater(t, overdue.Age(), f.expiration+rounding, "age of partition %s", id)
				expired[id] = true
			}
		}

		require.Len(t, expired, f.partitions, "expired partitions")
	}, awaitTimeout, pollInterval)

	return revision
}

// awaitAllClaimedAfter waits until each ownership has been written after a revision, as an overdue renewal is.
func (f *fleet) awaitAllClaimedAfter(revision int64) {
	f.t.Helper()
	began := time.Now()

	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		found, err := f.client.Get(f.t.Context(), f.prefix(record.KindOwnership),
			clientv3.WithPrefix(), clientv3.WithMinModRev(revision+1))
		require.NoError(t, err)
		require.Zero(t, f.partitions-len(found.Kvs), "partitions that no client has claimed again")
	}, 30*f.interval, pollInterval)

	f.t.Logf("after %.1f s: all partitions are claimed again", time.Since(began).Seconds())
}
