package balancer

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The pod of a StatefulSet was replaced since the backup, which has its predecessor's record under the same name.
func TestRestore_MemberOutlivesRecordOfPredecessor(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		predecessor := f.start("a", idleHandler)
		f.awaitBalanced(1)
		backup := f.simulated.Snapshot()
		predecessor.leave()

		m, link := f.startOnOwnLink(idleHandler, withoutLog)
		<-time.After(time.Minute)

		link.Refuse()
		<-time.After(time.Minute)
		f.simulated.Restore(backup)
		link.Heal()

		<-time.After(time.Minute)
		require.NoError(t, m.Ready())
		m.awaitPhase(handling, f.ids...)
	})
}

// The backup has the member's lease and its ownership. Its other records could be out of date.
func TestRestore_IsNoticedWithoutOutage(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		var starts atomic.Int64
		_, link := f.startOnOwnLink(countStarts(&starts), withoutLog)
		<-time.After(time.Minute)

		f.simulated.Restore(f.simulated.Snapshot())
		link.Reset()

		<-time.After(2 * f.ttl)
		require.EqualValues(t, 2, starts.Load())
	})
}
