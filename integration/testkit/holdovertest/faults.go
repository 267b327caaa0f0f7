package holdovertest

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// RunFaults checks that work does not overlap when a former leader revokes leases, even together with other faults.
func RunFaults(t *testing.T, program Program) {
	t.Helper()

	// Each of these happens while the leader is frozen.
	for name, secondFault := range map[string]func(*Fleet){
		"nothing else":     func(*Fleet) {},
		"owner is cut off": func(f *Fleet) { f.CutOff("a") },
		"another joins":    func(f *Fleet) { f.Start("d") },
		"second election":  func(f *Fleet) { f.Elect() },
		"owner drains":     beginLongDrain,
	} {
		t.Run("one lease/"+name, func(t *testing.T) {
			playSeeds(t, program, 2, func(f *Fleet) {
				oldest := f.leases()[0]
				former := f.Elect()
				secondFault(f)
				require.NotEmpty(f.t, former.Resume(func(lease int64) bool { return lease == oldest }))
			})
		})

		t.Run("all leases/"+name, func(t *testing.T) {
			playSeeds(t, program, 2, func(f *Fleet) {
				former := f.Elect()
				secondFault(f)
				require.NotEmpty(f.t, former.Resume(nil))
			})
		})
	}

	for name, scenario := range map[string]func(*Fleet){
		"owner is cut off around its first holdover": cutAroundFirstHoldover,
		"two former leaders":                         revokeByTwoFormerLeaders,
		"restore":                                    revokeAfterRestore,
		"random":                                     injectRandomFaults,
	} {
		t.Run(name, func(t *testing.T) {
			playSeeds(t, program, testkit.SoakTrials(t, testkit.Trials(t, 24)), scenario)
		})
	}
}

func beginLongDrain(f *Fleet) {
	f.setDrain(2 * TTL)
	f.Stop("a")
	pass(2 * time.Second)
}

// The owner may be cut off before, while or after it learns of the election.
func cutAroundFirstHoldover(f *Fleet) {
	f.delayLinks(200 * time.Millisecond)

	f.Etcd.MoveLeader(0).RevokeWhenDue()
	pass(f.upTo(6 * time.Second))
	f.CutOff("a")
}

// The second former leader knows the holdovers from the first election, and revokes them too.
func revokeByTwoFormerLeaders(f *Fleet) {
	first := f.Etcd.MoveLeader(0)
	pass(time.Second + f.upTo(TTL))

	f.Etcd.MoveLeader(0).RevokeWhenDue()
	pass(f.upTo(TTL))
	f.CutOff("a")
	first.Resume(nil)
}

// The snapshot has holdovers that their processes have long replaced.
func revokeAfterRestore(f *Fleet) {
	f.Elect()
	snapshot := f.Etcd.Snapshot()
	f.Elect()

	f.Etcd.Stop()
	pass(TTL)
	f.Etcd.Restore(snapshot)
	f.Etcd.Start()
	pass(2*TTL + f.upTo(TTL))

	former := f.Elect()
	f.CutOff("a")
	require.NotEmpty(f.t, former.Resume(nil))
}

// injectRandomFaults mixes elections, resumed leaders, cuts, slow links, joins and drains.
func injectRandomFaults(f *Fleet) {
	f.setDrain(f.upTo(8 * time.Second))
	live := []string{"a", "b", "c"}
	former := []*etcdsim.FormerLeader{f.Etcd.MoveLeader(0)}

	for step := range 24 {
		pass(f.upTo(5 * time.Second))
		owner := live[f.random.IntN(len(live))]

		switch n := f.random.IntN(12); {
		case n < 2:
			former = append(former, f.Etcd.MoveLeader(0))
		case n < 6:
			former[f.random.IntN(len(former))].Resume(func(int64) bool { return f.random.IntN(3) > 0 })
		case n < 7:
			f.CutOff(owner)
		case n < 9:
			f.processes[owner].link.Heal()
		case n < 10:
			// For one renewal, a link that has become slow looks like a busy etcd, which postpones a holdover.
			f.processes[owner].link.Delay(f.upTo(400 * time.Millisecond))
			pass(TTL / 2)
		case n < 11:
			live = append(live, "p"+strconv.Itoa(step))
			f.Start(live[len(live)-1])
		case len(live) > 2:
			f.Stop(owner)
			live = slices.DeleteFunc(live, func(other string) bool { return other == owner })
		}
	}
}
