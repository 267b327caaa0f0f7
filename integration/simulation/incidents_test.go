package simulation

import (
	"encoding/json"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/internal/groups"
)

// The limits that Options.Check promises.
const (
	maxSkew       = 15 * time.Second
	drainedWithin = 45 * time.Second
	fairWithin    = 70*time.Second + 100*time.Millisecond // includes the requests of the member and the planner
)

// simulateIncidents simulates one group whose handlers and checks fail. The rules about health have time limits, so
// etcd and the network work, and no member joins or leaves.
func simulateIncidents(t *testing.T, seed uint64) (result result) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := newSimulation(t, seed)
		defer r.recorder.Stop()

		// Every member has several partitions. They start at different times, so that their checks are not in step.
		r.partitions = 12
		r.eventInterval = 2 * time.Second
		for range 2 + r.random.IntN(5) {
			r.startMember()
			r.sleep(r.upTo(10 * time.Second))
		}
		r.sleep(2 * ttl)

		incidents := []func(){r.failHandlers, r.causeOutage, r.breakMinority, r.breakAtRandom}
		for range 2 {
			incidents[r.random.IntN(len(incidents))]()
		}

		result = r.finish()
	})
	return result
}

// failHandlers makes handlers fail on some members, whose checks pass.
func (r *simulation) failHandlers() {
	before := r.recorder.Revision()

	for _, m := range r.someMembers(len(r.running("m"))) {
		r.send(m, []string{member.FailAll, member.FailHalf}[r.random.IntN(2)])
	}
	r.sleep(r.upTo(2 * time.Minute))
	r.sendToMembers(member.Recover)

	r.checkUnchanged(checker.ErrorsMoveNothing, before)
}

// causeOutage breaks all members. Each notices the start and the end at its own time, and fails at least one check.
func (r *simulation) causeOutage() {
	before := r.recorder.Revision()
	duration := maxSkew + 10*time.Second + r.upTo(time.Minute)

	var affected sync.WaitGroup
	for _, m := range r.running("m") {
		from := r.upTo(maxSkew)
		to := duration + r.upTo(maxSkew)
		r.logf("%s will be in an outage from %v to %v later", m.name, from, to)
		affected.Go(func() {
			<-time.After(from)
			m.orders <- member.Break
			<-time.After(to - from)
			m.orders <- member.Recover
		})
	}
	affected.Wait()

	r.failed = true
	r.sleep(fairWithin)
	r.checkUnchanged(checker.OutageMovesNothing, before)
}

// breakMinority breaks at most half of the members.
func (r *simulation) breakMinority() {
	broken := r.someMembers(len(r.running("m")) / 2)
	for _, m := range broken {
		r.send(m, member.Break)
	}

	r.sleep(drainedWithin)
	for _, m := range broken {
		r.checkf(checker.BrokenIsDrained, r.share(m) == 0, "at %v, %s has %d partitions", r.now(), m.name, r.share(m))
	}

	r.repair()
}

// breakAtRandom breaks and repairs any number of members.
func (r *simulation) breakAtRandom() {
	members := r.running("m")
	for range 8 {
		r.send(members[r.random.IntN(len(members))], []string{member.Break, member.Break, member.Recover}[r.random.IntN(3)])
		r.sleep(r.upTo(30 * time.Second))

		shares := r.shares()
		empty := len(slices.DeleteFunc(slices.Clone(shares), func(n int) bool { return n > 0 }))
		r.checkf(checker.HalfRemain, empty <= len(members)/2, "at %v, the shares are %v", r.now(), shares)
	}

	r.repair()
}

// repair repairs all members, and waits until they are healthy.
func (r *simulation) repair() {
	r.sendToMembers(member.Recover)
	r.sleep(fairWithin)
	r.checkFair()
}

// checkFair checks that the members' shares differ by at most one.
func (r *simulation) checkFair() {
	shares := r.shares()
	r.checkf(checker.FairAgain, slices.Max(shares)-slices.Min(shares) <= 1, "at %v, the shares are %v", r.now(), shares)
}

// checkUnchanged checks that no assignment has been written after a revision.
func (r *simulation) checkUnchanged(name string, revision int64) {
	written := slices.DeleteFunc(r.recorder.Since(revision), func(c checker.Change) bool {
		return c.Kind != checker.Assignment
	})
	r.checkf(name, len(written) == 0, "%+v", written)
}

// shares returns how many partitions are assigned to each member.
func (r *simulation) shares() (shares []int) {
	for _, m := range r.running("m") {
		shares = append(shares, r.share(m))
	}
	return shares
}

func (r *simulation) share(m *actor) int {
	var assignment groups.Assignment
	if value := r.etcd.Value(memberPrefix + checker.Assignment + "/" + m.name); len(value) > 0 {
		require.NoError(r.t, json.Unmarshal(value, &assignment))
	}
	return len(assignment.Partitions)
}

// someMembers returns between one and limit random members.
func (r *simulation) someMembers(limit int) []*actor {
	members := r.running("m")
	r.random.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return members[:1+r.random.IntN(limit)]
}

// upTo returns a random duration below limit.
func (r *simulation) upTo(limit time.Duration) time.Duration {
	return time.Duration(r.random.Int64N(int64(limit)))
}
