package planner

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure/balancer/internal/plan"
	"github.com/tenure-go/tenure/internal/groups"
)

// scene describes a state. Partitions have one digit each, starting from 0, and members have one letter each.
type scene struct {
	job      bool
	capacity int
	members  string // those that are present
	absent   string // those that are expected back
	owners   string // of each partition, with "-" for none
	stale    on     // further members whose assignments list a partition

	unsteady, failing          string
	cordoned, drained, leaving string
	newcomers                  string // those without an assignment

	lacks, overdue, excluded, pinned on
	parked, backingOff               string // partitions
}

// on holds members by partition.
type on = map[string]string

// state returns the state that the planner would read.
func (c scene) state() *state {
	s := &state{
		isJob:       c.job,
		cause:       cause{text: "the cause"},
		members:     roster{present: make(map[string]groups.MemberRecord), absent: make(map[string]bool)},
		assignments: make(map[string]groups.Assignment),
	}
	s.group = &groups.Snapshot{Members: s.members.present, Controls: c.controls()}

	for id := range strings.SplitSeq(c.members+c.absent, "") {
		if !strings.Contains(c.newcomers, id) {
			s.assignments[id] = groups.Assignment{Partitions: []string{}}
		}
	}

	for i, owner := range strings.Split(c.owners, "") {
		partition := strconv.Itoa(i)
		s.partitions = append(s.partitions, partition)

		for id := range strings.SplitSeq(strings.Trim(owner, "-")+c.stale[partition], "") {
			s.assignments[id] = groups.Assignment{Partitions: append(s.assignments[id].Partitions, partition)}
		}
	}

	for id := range strings.SplitSeq(c.members, "") {
		s.members.present[id] = c.record(id)
	}

	for id := range strings.SplitSeq(c.absent, "") {
		s.members.absent[id] = true
	}

	s.previousOwners, s.loads = s.previousPlan()

	return s
}

func (c scene) record(id string) groups.MemberRecord {
	m := groups.MemberRecord{OwnerID: id, Capacity: c.capacity, Leaving: strings.Contains(c.leaving, id)}

	switch {
	case strings.Contains(c.failing, id):
		m.Health = groups.Failing
		m.CheckError = "a secret"
	case strings.Contains(c.unsteady, id):
		m.Health = groups.Unsteady
		m.CheckError = "a secret"
	}

	for i := range len(c.owners) {
		partition := strconv.Itoa(i)
		if strings.Contains(c.lacks[partition], id) {
			m.Lacks = append(m.Lacks, partition)
		}

		if strings.Contains(c.overdue[partition], id) {
			m.Overdue = append(m.Overdue, partition)
		}
	}

	return m
}

func (c scene) controls() groups.Controls {
	byAnn := func(members string) map[string]groups.Control {
		set := make(map[string]groups.Control)
		for id := range strings.SplitSeq(members, "") {
			set[id] = groups.Control{SetBy: "ann"}
		}
		return set
	}

	controls := groups.Controls{
		Cordoned:  byAnn(c.cordoned),
		Drained:   byAnn(c.drained),
		Excluded:  make(map[string]map[string]groups.Control),
		Pinned:    make(map[string]groups.Control),
		Attempted: make(map[string]groups.Attempts),
	}

	for partition, members := range c.excluded {
		controls.Excluded[partition] = byAnn(members)
	}

	for partition, id := range c.pinned {
		controls.Pinned[partition] = groups.Control{OwnerID: id, SetBy: "ann"}
	}

	waiting := map[groups.Wait]string{groups.WaitDelay: c.parked, groups.WaitBackoff: c.backingOff}
	for wait, partitions := range waiting {
		for partition := range strings.SplitSeq(partitions, "") {
			controls.Attempted[partition] = groups.Attempts{WaitsFor: wait}
		}
	}

	return controls
}

// wantedOwners returns the next owners, in the form of owners.
func (c scene) wantedOwners() string {
	w := want(c.state())

	var owners strings.Builder
	for _, m := range w.owners {
		if m == plan.None {
			owners.WriteString("-")
		} else {
			owners.WriteString(w.input.Members[m].ID)
		}
	}

	return owners.String()
}

func TestWant_ComparesHealthWithMedian(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		scene scene
		want  string
	}{
		"an unsteady member keeps its partitions": {
			scene{members: "abc", owners: "abc", unsteady: "a"}, "abc"},
		"but gets no further ones": {
			scene{members: "abc", owners: "abc---", unsteady: "a"}, "abcbbc"},
		"a failing member loses its partitions": {
			scene{members: "abc", owners: "aabbcc", failing: "a"}, "bcbbcc"},
		"and its running parts": {
			scene{job: true, members: "ab", owners: "ab", capacity: 2, failing: "a"}, "bb"},
		"even if no other member has capacity": {
			scene{members: "ab", owners: "ab", capacity: 1, failing: "a"}, "-b"},
		"even if they are pinned to it": {
			scene{members: "ab", owners: "ab", failing: "a", pinned: on{"0": "a"}}, "bb"},
		"on a tie, the better half is the median": {
			scene{members: "abcd", owners: "abcd", failing: "ab"}, "cdcd"},
		"a failing majority keeps its share": {
			scene{members: "abc", owners: "abc---", failing: "ab"}, "abcabc"},
		"among unsteady members, a failing one only gets no further partitions": {
			scene{members: "abc", owners: "abc--", failing: "a", unsteady: "bc"}, "abcbc"},
		"the first member that recovers gets no more than its share": {
			scene{members: "abc", owners: "abc---", unsteady: "ab"}, "abcabc"},
		"if all members fail, all accept partitions": {
			scene{members: "ab", owners: "aaaa", failing: "ab"}, "aabb"},
		"a healthy member that is cordoned does not count": {
			scene{members: "ab", owners: "ab-", failing: "a", cordoned: "b"}, "aba"},
		"nor does one that is drained": {
			scene{members: "ab", owners: "ab", failing: "a", drained: "b"}, "aa"},
		"or leaving": {
			scene{members: "ab", owners: "ab", failing: "a", leaving: "b"}, "aa"},
		"or absent": {
			scene{members: "a", absent: "b", owners: "ab", failing: "a"}, "ab"},
		"cordoning one of a failing majority drains the rest": {
			scene{members: "abc", owners: "abc", failing: "ab", cordoned: "a"}, "ccc"},
		"if all members are cordoned, a failing one keeps its partitions": {
			scene{members: "ab", owners: "ab", failing: "a", cordoned: "ab"}, "ab"},
	} {
		assert.Equal(t, test.want, test.scene.wantedOwners(), name)
	}
}

func TestWant_ObeysConstraints(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		scene scene
		want  string
	}{
		"a member gets no partition that it does not list": {
			scene{members: "ab", owners: "--", lacks: on{"0": "a"}}, "ba"},
		"even as a last resort": {
			scene{members: "ab", owners: "-", lacks: on{"0": "a"}, drained: "b"}, "-"},
		"nor one whose earlier handler is still running there": {
			scene{members: "a", owners: "-", overdue: on{"0": "a"}}, "-"},
		"a partition whose handler hangs moves": {
			scene{members: "ab", owners: "a", overdue: on{"0": "a"}}, "b"},
		"but stays if no other member can take it": {
			scene{members: "ab", owners: "a", overdue: on{"0": "a"}, cordoned: "b"}, "a"},
		"a part whose handler hangs frees its slot": {
			scene{job: true, members: "a", owners: "a-", capacity: 1, overdue: on{"0": "a"}}, "-a"},
		"an excluded member gets a partition as a last resort": {
			scene{members: "ab", owners: "-", excluded: on{"0": "a"}, drained: "b"}, "a"},
		"an absent member keeps its partitions": {
			scene{members: "b", absent: "a", owners: "aa-"}, "aab"},
		"a pin to a member that is gone has no effect": {
			scene{members: "b", owners: "a", pinned: on{"0": "a"}}, "b"},
		"running parts do not move for balance": {
			scene{job: true, members: "ab", owners: "aa", capacity: 2}, "aa"},
		"even if the assignment of a member that is gone lists them too": {
			scene{job: true, members: "ab", owners: "aa", capacity: 2, stale: on{"0": "z", "1": "z"}}, "aa"},
		"a parked part makes room for another": {
			scene{job: true, members: "a", owners: "a--", capacity: 1, parked: "0"}, "aa-"},
		"a part in its backoff makes room for another": {
			scene{job: true, members: "a", owners: "aaaa--", capacity: 1, backingOff: "0123"}, "aaaaa-"},
		"only four backoffs for each slot make room": {
			scene{job: true, members: "a", owners: "aaaaa-", capacity: 1, backingOff: "01234"}, "aaaaa-"},
		"an operator can release a part that is set aside": {
			scene{job: true, members: "ab", owners: "aa", capacity: 1, backingOff: "0", excluded: on{"0": "a"}}, "ba"},
		"which goes on when the delay is over": {
			scene{job: true, members: "a", owners: "aa-", capacity: 1}, "aa-"},
	} {
		assert.Equal(t, test.want, test.scene.wantedOwners(), name)
	}
}

// drawScene returns a random scene with up to five present members. "x" may be absent, and "y" and "z" are gone.
func drawScene(t *rapid.T) scene {
	members := "abcde"[:rapid.IntRange(1, 5).Draw(t, "members")]
	some := func(of string, most int, label string) string {
		return string(rapid.SliceOfNDistinct(rapid.SampledFrom([]byte(of)), 0, min(most, len(of)), rapid.ID).Draw(t, label))
	}

	c := scene{
		job:      rapid.Bool().Draw(t, "job"),
		capacity: rapid.IntRange(0, 2).Draw(t, "capacity"),
		members:  members,
		absent:   some("x", 1, "absent"),
		owners:   string(rapid.SliceOfN(rapid.SampledFrom([]byte(members+"xy-")), 1, 8).Draw(t, "owners")),
		unsteady: some(members, 5, "unsteady"),
		failing:  some(members, 5, "failing"),
		cordoned: some(members, 2, "cordoned"),
		drained:  some(members, 1, "drained"),
		leaving:  some(members, 1, "leaving"),
		stale:    make(on),
		lacks:    make(on),
		overdue:  make(on),
		excluded: make(on),
	}

	for i, owner := range strings.Split(c.owners, "") {
		partition := strconv.Itoa(i)
		c.stale[partition] = some(strings.ReplaceAll(members+"xz", owner, ""), 1, "stale")
		c.lacks[partition] = some(members, 2, "lacks")
		c.overdue[partition] = some(members, 1, "overdue")
		c.excluded[partition] = some(members, 2, "excluded")
	}

	return c
}

// Each call of state builds new maps, and Go iterates over each in a random order.
func TestWant_EqualStatesHaveEqualResults(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawScene(t)
		first := c.state()
		wanted := want(first)
		changes := difference(first, wanted)

		for range 10 {
			again := c.state()
			require.Equal(t, again, first, "the functions have changed their state, or it depends on the order of a map")
			require.Equal(t, wanted, want(again))
			require.Equal(t, changes, difference(again, wanted))
		}
	})
}

func TestWant_HealthRestrictsAtMostHalf(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawScene(t)

		accepting, restricted := 0, 0
		for _, m := range want(c.state()).input.Members {
			if strings.Contains(c.absent+c.cordoned+c.drained+c.leaving, m.ID) {
				continue
			}

			accepting++
			if !m.Accepts() {
				restricted++
				require.Contains(t, c.unsteady+c.failing, m.ID)
			}
		}

		require.LessOrEqual(t, 2*restricted, accepting)
	})
}

// The plans reach a fixed point, in which no member has a partition that it does not list, and a partition is unowned
// only if no member could run it.
func TestWant_LeavesNoPartitionUnowned(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawScene(t)
		c.stale = nil

		var seen []string
		for !slices.Contains(seen, c.owners) {
			seen = append(seen, c.owners)
			c.owners = c.wantedOwners()
		}
		require.Equal(t, seen[len(seen)-1], c.owners, "the plans go in circles")

		members := want(c.state()).input.Members
		for i, owner := range strings.Split(c.owners, "") {
			partition := strconv.Itoa(i)
			require.NotContains(t, c.lacks[partition], owner)

			// Only the owner of a stream's partition keeps it while its handler hangs.
			if c.job || seen[0][i:i+1] != owner {
				require.NotContains(t, c.overdue[partition], owner)
			}

			for _, m := range members {
				isFull := c.capacity > 0 && strings.Count(c.owners, m.ID) >= c.capacity
				canRun := m.Accepts() && !isFull && !strings.Contains(c.lacks[partition]+c.overdue[partition], m.ID)
				require.False(t, owner == "-" && canRun, "%s could run %s", m.ID, partition)
			}
		}
	})
}

func TestDifference_HasOnlyChangedAssignments(t *testing.T) {
	t.Parallel()
	type (
		changes   = map[string]*groups.Assignment
		handovers = []groups.Handover
	)

	// The changes if a loses its only partition to b, which has the other one.
	moved := func(reason string) changes {
		return changes{
			"a": {Partitions: []string{}, Losses: handovers{{To: "b", Reason: reason, Partitions: []string{"0"}}}},
			"b": {
				Partitions: []string{"0", "1"},
				Gains: handovers{
					{From: "a", Reason: "reassigned from a: " + reason, Partitions: []string{"0"}, AwaitRelease: true},
				},
			},
		}
	}

	drained := moved("ann asked for it")
	drained["a"].Drained = true

	shutDown := moved("the cause")
	shutDown["b"].Gains[0].AwaitRelease = false

	for name, test := range map[string]struct {
		scene scene
		want  changes
	}{
		"a group at rest needs no write": {
			scene{members: "abc", owners: "ab"}, changes{}},
		"nor does a change of health that moves nothing": {
			scene{members: "ab", owners: "ab", unsteady: "a"}, changes{}},
		"an absent member keeps its assignment": {
			scene{members: "a", absent: "b", owners: "ab"}, changes{}},
		"a member that is gone loses it": {
			scene{members: "a", owners: "a", stale: on{"0": "z"}}, changes{"z": nil}},
		"a new spare gets an empty one": {
			scene{members: "ab", owners: "a", newcomers: "b"}, changes{"b": {Partitions: []string{}}}},
		"a first assignment does not list its partitions twice": {
			scene{members: "a", owners: "--", newcomers: "a"},
			changes{"a": {Partitions: []string{"0", "1"}, Gains: handovers{{Reason: "it was unowned"}}}}},
		"a job without parts is finished": {
			scene{job: true, members: "a"}, changes{"a": {Partitions: []string{}, Finished: true}}},
		"a move names a failing check, but not its error": {
			scene{members: "ab", owners: "ab", failing: "a"}, moved("the check of a fails")},
		"but not if all checks fail": {
			scene{members: "ab", owners: "ab", failing: "ab", lacks: on{"0": "a", "1": "a"}}, moved("the cause")},
		"an operator's request comes first": {
			scene{members: "ab", owners: "ab", failing: "a", drained: "a"}, drained},
		"and so does a shutdown": {
			scene{members: "ab", owners: "ab", failing: "a", leaving: "a"}, shutDown},
		"a partition may have no next owner": {
			scene{members: "a", owners: "a", drained: "a"},
			changes{"a": {
				Partitions: []string{},
				Losses:     handovers{{Reason: "no member accepts it", Partitions: []string{"0"}}},
				Drained:    true,
			}}},
	} {
		s := test.scene.state()
		assert.Equal(t, test.want, difference(s, want(s)), name)
	}
}

// The previous planner has stopped within a's assignment. Even if that needs no further change, a ignores it.
func TestDifference_CompletesPartialAssignment(t *testing.T) {
	t.Parallel()

	s := scene{members: "ab", owners: "ab"}.state()
	s.assignments["a"] = groups.Assignment{Partitions: []string{"0"}, Partial: true}

	require.Equal(t, map[string]*groups.Assignment{"a": {Partitions: []string{"0"}}}, difference(s, want(s)))
}

// Once the difference is written, the present members have the wanted assignments, and nothing is left to write.
func TestDifference_LeadsToWantedAssignment(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		s := drawScene(t).state()
		w := want(s)

		written := maps.Clone(s.assignments)
		for id, a := range difference(s, w) {
			delete(written, id)
			if a != nil {
				written[id] = *a
			}
		}

		for id, a := range written {
			require.NotEqual(t, standingGone, s.members.standing(id))
			if s.members.absent[id] {
				continue
			}

			for i, partition := range s.partitions {
				isWanted := w.owners[i] != plan.None && w.input.Members[w.owners[i]].ID == id
				require.Equal(t, isWanted, slices.Contains(a.Partitions, partition), "%s and %s", id, partition)
			}
		}

		s.assignments = written
		require.Empty(t, difference(s, w))
	})
}

// A plan for the next parts of a job equals one for all its parts.
func TestNextParts_ChangeNoPlan(t *testing.T) {
	for seed := range uint64(2000) {
		all := randomJob(rand.New(rand.NewPCG(seed, 1)))
		all.previousOwners, _ = all.previousPlan()

		next := *all
		next.partitions = all.nextParts()
		next.previousOwners, _ = next.previousPlan()
		require.Less(t, len(next.partitions), len(all.partitions))

		require.Equal(t, difference(all, want(all)), difference(&next, want(&next)), "seed %d", seed)
		require.Equal(t, want(all).assignsAll(), want(&next).assignsAll(), "seed %d", seed)
	}
}

// randomJob returns a job of 100 parts with a few records of each kind, mostly for early parts.
func randomJob(random *rand.Rand) *state {
	member := func() string { return string("abcd"[random.IntN(4)]) }
	some := func() (parts []string) {
		for range random.IntN(4) {
			parts = append(parts, strconv.Itoa(100+random.IntN([]int{10, 10, 100}[random.IntN(3)])))
		}

		slices.Sort(parts)
		return slices.Compact(parts)
	}

	s := scene{job: true, members: "abc", absent: "d", cordoned: member(), drained: member()}.state()
	for part := range 100 {
		s.partitions = append(s.partitions, strconv.Itoa(100+part))
	}

	for id := range strings.SplitSeq("abcde", "") {
		s.assignments[id] = groups.Assignment{Partitions: some()}
	}

	for id := range strings.SplitSeq("abc", "") {
		s.members.present[id] = groups.MemberRecord{
			OwnerID: id, Capacity: 1 + random.IntN(6), Weight: 1 + random.IntN(3), Overdue: some(),
		}
	}

	controls := &s.group.Controls
	controls.Paused = make(map[string]groups.Control)
	for _, id := range some() {
		controls.Paused[id] = groups.Control{}
	}

	for _, id := range some() {
		controls.Pinned[id] = groups.Control{OwnerID: member()}
	}

	for _, id := range some() {
		controls.Excluded[id] = map[string]groups.Control{member(): {}}
	}

	for _, wait := range []groups.Wait{groups.WaitDelay, groups.WaitBackoff} {
		for _, id := range some() {
			controls.Attempted[id] = groups.Attempts{WaitsFor: wait}
		}
	}

	return s
}
