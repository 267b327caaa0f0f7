package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// countStarts returns an idle handler that counts the runs of partition 0.
func countStarts(starts *atomic.Int64) Handler {
	return func(ctx context.Context, p *Partition) error {
		if p.ID() == "0" {
			starts.Add(1)
		}

		return idleHandler(ctx, p)
	}
}

// If an event kills the process, it does so before the first plan.
func TestPause_HoldsAcrossCrash(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		crashed, link := f.startOnOwnLink(idleHandler, withoutLog)
		f.awaitOwned("a", 2)
		link.Refuse()
		crashed.leave()
		f.awaitUnowned()

		// The process restarts after the pause, and finds its old assignment.
		f.putControl("pause/0")
		var starts atomic.Int64
		f.start("a", countStarts(&starts))
		<-time.After(time.Minute)
		require.Zero(t, starts.Load())

		// A resume is as fast as any planned change.
		resumed := time.Now()
		f.deleteKey("control", "pause/0")
		f.awaitOwned("a", 2)
		f.requireWithin(resumed, 100*time.Millisecond)
	})
}

// The partition is still assigned to the member after a lost lease, but the handler does not restart.
func TestPause_RefusesRestartWithoutPlanner(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		var starts atomic.Int64
		m, link := f.startOnOwnLink(countStarts(&starts), withoutLog)
		f.awaitOwned("a", 2)

		// The member is cut off during the pause, and cannot become the planner afterwards.
		link.Refuse()
		<-time.After(time.Minute)
		f.putControl("pause/0")
		f.putForDeadProcess("planner", "current", `{"owner_id":"b"}`, time.Hour)
		starts.Store(0)
		link.Heal()

		// It releases the partition, and does not claim it in a tight loop.
		<-time.After(30 * time.Second)
		require.Zero(t, starts.Load())
		require.Equal(t, []string{"1"}, sortedPartitionsOf(f.mirror.Snapshot(), "a"))
		require.Less(t, m.metric("tenure_claims_total", `outcome="lost"`), 35)

		// No assignment tells it of the resume.
		resumed := time.Now()
		f.deleteKey("control", "pause/0")
		f.awaitOwned("a", 2)
		f.requireWithin(resumed, minRetryPause+100*time.Millisecond)
	})
}

// Claims see only the key, so the planner and the operator must take it for a pause too.
func TestPause_CountsEvenIfCorrupt(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler)
		f.awaitOwned("a", 2)

		f.put("control", "pause/0", "yes")
		require.Contains(t, f.awaitOwned("a", 1).Controls.Paused["0"].Reason, "corrupt")
	})
}
