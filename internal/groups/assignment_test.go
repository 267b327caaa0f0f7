package groups

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// oneWay is the latency between etcd and the next owner of a handover.
const oneWay = 5 * time.Millisecond

// handover is a group in a simulated etcd, whose partitions have an owner, and a next owner that waits for them.
type handover struct {
	t           *testing.T
	group       tenure.Group
	owner, next *stores
	owned       []*etcdstore.Claim
	unowned     chan string
}

func newHandover(t *testing.T, partitions int) *handover {
	t.Helper()
	etcd := etcdsim.New(t, 1)
	near, _ := etcd.Client()
	far, link := etcd.Client()

	h := &handover{t: t, group: harness.Group(t), unowned: make(chan string, partitions)}
	h.owner = startStore(t, near, harness.StartKeeper(t, near, time.Minute))
	h.owned = claimAll(t, h.owner, harness.Claims(h.group, "owner", harness.Partitions(partitions)))
	h.next = startStore(t, far, nil)

	_, err := far.Get(t.Context(), "connect")
	require.NoError(t, err)
	link.Delay(oneWay)

	return h
}

// await starts to wait for partitions.
func (h *handover) await(partitions ...string) {
	h.t.Helper()
	err := h.next.AwaitUnowned(h.t.Context(), h.group, partitions, nil, func(id, _ string) { h.unowned <- id })
	require.NoError(h.t, err)
}

// releaseAfter releases claims in the background.
func (h *handover) releaseAfter(delay time.Duration, claims ...*etcdstore.Claim) {
	time.AfterFunc(delay, func() { _ = h.owner.Release(h.t.Context(), claims...) })
}

func TestAwaitUnowned_SeesEarlyReleasePromptly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The release comes before, between and after the requests of the next owner.
		h := newHandover(t, 30)
		for i, claim := range h.owned {
			began := time.Now()
			delay := time.Duration(i) * time.Millisecond
			h.releaseAfter(delay, claim)

			// It takes two round trips, or one message after the release.
			var seenAfter time.Duration
			seen := make(chan struct{})
			require.NoError(t, h.next.AwaitUnowned(t.Context(), h.group, []string{claim.Record().PartitionID}, nil,
				func(string, string) {
					seenAfter = time.Since(began)
					close(seen)
				}))
			<-seen
			require.Less(t, seenAfter, max(4*oneWay, delay+oneWay)+oneWay, "released after %v", delay)
		}
	})
}

func TestAwaitUnowned_TakesNoLongerForManyPartitions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newHandover(t, 1000)
		began := time.Now()
		h.await(harness.Partitions(1000)...)

		h.releaseAfter(0, h.owned...)
		for range 1000 {
			<-h.unowned
		}
		require.Less(t, time.Since(began), 20*oneWay)
	})
}

func TestAwaitUnowned_IgnoresOtherDeletions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// Between the start of the watch and the read, partition 0 is released and claimed again.
		h := newHandover(t, 3)
		time.AfterFunc(oneWay+2*time.Millisecond, func() {
			_ = h.owner.Release(t.Context(), h.owned[0])
			_, _ = h.owner.Claim(t.Context(), h.group, "owner", []string{"0"}, nil)
		})
		h.await("0", "2")

		// Partition 1 is in the range of the watch, but is not awaited.
		require.NoError(t, h.owner.Release(t.Context(), h.owned[1]))
		require.NoError(t, h.owner.Release(t.Context(), h.owned[2]))
		require.Equal(t, "2", <-h.unowned)
	})
}
