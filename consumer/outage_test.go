package consumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

func TestRun_ReturnsInTimeWithoutEtcd(t *testing.T) {
	t.Parallel()
	const ttl, drainTimeout = 30 * time.Second, 5 * time.Second
	for name, disconnect := range etcdsim.Outages() {
		subtest(t, name, func(t *testing.T, w *world) {
			p := w.start(backlog(1000), w.each(takes(100*time.Millisecond)), options{
				LeaseTTL: ttl, DrainTimeout: drainTimeout, CheckpointInterval: time.Second,
			})
			w.awaitHandled(1)

			// The consumer handles more events, and the attempts to checkpoint them time out.
			disconnect(t, p.link)
			pass(5 * time.Second)

			began := time.Now()
			require.ErrorContains(t, p.stop(), "its keys stay until it expires")
			require.LessOrEqual(t, time.Since(began), drainTimeout+ttl/10+ttl)
		})
	}
}
