package holdovertest

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// RunCosts checks that holdovers cost nothing before an election, and little after an ordinary one.
func RunCosts(t *testing.T, program Program) {
	t.Helper()

	for name, scenario := range map[string]func(*Fleet){
		"no election":  restWithoutElection,
		"elections":    restAfterElections,
		"out of space": electWithoutSpace,
		"crash":        crashAfterElection,
		"leave":        leaveAfterElection,
		"slow links":   slowDownAfterElection,
		"distant etcd": electFarAway,
	} {
		t.Run(name, func(t *testing.T) { playSeeds(t, program, 3, scenario) })
	}
}

// holdovers returns how many holdovers there are. Only their keys have a dot.
func (f *Fleet) holdovers() (count int) {
	kvs, _ := f.Etcd.List("/")
	for _, kv := range kvs {
		if bytes.ContainsRune(kv.Key, '.') {
			count++
		}
	}

	return count
}

// requireRest requires that no work has stopped so far, and that nothing is granted or written for a minute.
func (f *Fleet) requireRest() {
	leases := f.Etcd.Leases()
	_, before := f.Etcd.List("/")
	pass(time.Minute)

	_, after := f.Etcd.List("/")
	require.Equal(f.t, before, after, "etcd's revision")
	require.Equal(f.t, leases, f.Etcd.Leases())
	require.Zero(f.t, f.countStops())
}

func restWithoutElection(f *Fleet) {
	f.requireRest()
	require.Zero(f.t, f.holdovers())
	require.Equal(f.t, f.leases(), f.Etcd.Leases(), "the leases with keys, and all leases")
}

// However many elections there were, each process has one further lease.
func restAfterElections(f *Fleet) {
	before := len(f.Etcd.Leases())
	for range 3 {
		f.Elect()
	}

	f.requireRest()
	require.Equal(f.t, len(f.processes), f.holdovers())
	require.Len(f.t, f.Etcd.Leases(), before+len(f.processes))
}

// The work goes on without holdovers, and gets them once there is space.
func electWithoutSpace(f *Fleet) {
	f.Etcd.SetNoSpace(true)
	f.Elect()
	f.Elect()
	require.Zero(f.t, f.holdovers())

	f.Etcd.SetNoSpace(false)
	pass(TTL / 2)
	require.Equal(f.t, len(f.processes), f.holdovers())

	pass(TTL)
	f.requireRest()
}

// Both leases expire together, so G6 holds.
func crashAfterElection(f *Fleet) {
	f.Elect()
	require.Less(f.t, f.timeUntilLastStart(func() { f.CutOff("a") }), TTL+time.Second)
}

// No successor waits for a process that has left.
func leaveAfterElection(f *Fleet) {
	f.Elect()
	require.Less(f.t, f.timeUntilLastStart(func() { f.Stop("a") }), 50*time.Millisecond)
	require.Equal(f.t, len(f.processes)-1, f.holdovers())
}

// A renewal takes no further round trip.
func slowDownAfterElection(f *Fleet) {
	f.Elect()
	f.delayLinks(time.Second)
	pass(time.Minute)
	require.Zero(f.t, f.countStops())
}

// Trust does not wait for the holdover's two writes.
func electFarAway(f *Fleet) {
	f.delayLinks(300 * time.Millisecond)
	f.Elect()
	require.Zero(f.t, f.countStops())
}
