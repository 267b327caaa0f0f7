package placement

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// Whatever happens to the planner, a member that joins afterwards has a partition within 3 s, although the TTL is a
// minute.
func TestPlanner_IsReplacedQuickly(t *testing.T) {
	for name, inject := range map[string]func(*fleet, *pod){
		"works":              func(*fleet, *pod) {},
		"is killed":          (*fleet).kill,
		"leaves":             func(_ *fleet, p *pod) { p.cancel() },
		"is disconnected":    func(_ *fleet, p *pod) { p.link.Cut(etcdsim.ToServer); p.link.Cut(etcdsim.ToClient) },
		"has a blocked log":  func(_ *fleet, p *pod) { p.log.Block(true) },
		"has silent watches": func(_ *fleet, p *pod) { p.link.SilenceWatches() },
	} {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, 1, []int{12}, func(t *testing.T, f *fleet) {
				patient := release{LeaseTTL: time.Minute}
				f.startAll(4, 0, patient)
				f.wait(time.Second)
				f.requireEven("after the start")

				// The planner fails just before a pod joins.
				inject(f, f.planner())
				since := time.Now()
				newcomer := f.start(patient)

				// Further partitions may have to wait for the lease of a dead planner.
				for f.counts()[newcomer] == 0 {
					f.wait(time.Millisecond)
					require.Less(t, time.Since(since), 3*time.Second)
				}

				t.Logf("after %v", time.Since(since))
			})
		})
	}
}

// planner returns the pod that plans for the first stream.
func (f *fleet) planner() *pod {
	f.t.Helper()

	planner, err := record.Decode[groups.PlannerRecord](f.etcd.Value("/tenure/v1/local/stream-0/billing/planner/current"))
	require.NoError(f.t, err)

	return f.pods[slices.IndexFunc(f.pods, func(p *pod) bool { return p.name == planner.OwnerID })]
}
