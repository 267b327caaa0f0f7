package planner

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/plan"
)

// scene is a group with failures. Partitions are numbered from 0, and members have one letter each.
type scene struct {
	job      bool
	capacity int
	members  string
	owners   string // of each partition, with "-" for none

	failing, probing, recovering, newcomers string
	failedOn                                map[string]string // members by partition
	lacks                                   map[string]string // members by partition
	controls                                groups.Controls
}

// plan returns the next owners.
func (s scene) plan() string {
	group := &groups.Snapshot{Members: make(map[string]groups.MemberRecord), Controls: s.controls}
	p := &planner{
		config:      Config{Finite: s.job},
		view:        &groups.Reader{Snapshot: group},
		assignments: make(map[string]groups.Assignment),
		unhealthyAt: make(map[string]time.Time),
	}
	for place := range s.owners {
		p.ids = append(p.ids, strconv.Itoa(place))
	}
	p.listUnfinished()

	for id := range strings.SplitSeq(s.members, "") {
		m := groups.MemberRecord{OwnerID: id, Capacity: s.capacity}
		switch {
		case strings.Contains(s.failing, id):
			m.Health = groups.Failing
		case strings.Contains(s.probing, id):
			m.Health = groups.Probing
		}
		if m.Health != groups.Healthy || strings.Contains(s.recovering, id) {
			p.unhealthyAt[id] = time.Now()
		}

		var assignment groups.Assignment
		for place, partition := range p.ids {
			if s.owners[place:place+1] == id {
				assignment.Partitions = append(assignment.Partitions, partition)
			}
			if strings.Contains(s.lacks[partition], id) {
				m.Overdue = append(m.Overdue, partition)
			}
		}
		if !strings.Contains(s.newcomers, id) {
			p.assignments[id] = assignment
		}
		group.Members[id] = m
	}

	group.Controls.FailedOn = make(map[string]map[string]groups.Control)
	for partition, members := range s.failedOn {
		group.Controls.FailedOn[partition] = make(map[string]groups.Control)
		for id := range strings.SplitSeq(members, "") {
			group.Controls.FailedOn[partition][id] = groups.Control{OwnerID: id}
		}
	}

	in := p.input(roster{present: group.Members}, nil)
	var owners strings.Builder
	for _, m := range plan.Assign(in.Input) {
		if m == plan.None {
			owners.WriteString("-")
		} else {
			owners.WriteString(in.Members[m].ID)
		}
	}
	return owners.String()
}

type on = map[string]string

func TestPlan_AfterFailures(t *testing.T) {
	t.Parallel()
	excluded := map[string]map[string]groups.Control{"1": {"b": {}}}
	pinned := map[string]groups.Control{"1": {OwnerID: "a"}}

	for name, test := range map[string]struct {
		scene scene
		want  string
	}{
		"a partition moves alone to a healthy member": {
			scene{members: "ab", owners: "aabb", failedOn: on{"0": "a"}}, "babb"},
		"it stays on a new owner until it has failed there": {
			scene{members: "abc", owners: "babc", failedOn: on{"0": "a"}, probing: "b"}, "babc"},
		"nothing moves in a common outage": {
			scene{members: "ab", owners: "aabb", failedOn: on{"0": "a", "1": "a"}, failing: "ab"}, "aabb"},
		"nor to the first member that recovers": {
			scene{members: "ab", owners: "aabb", failedOn: on{"0": "a", "1": "a"}, probing: "a", recovering: "b"}, "aabb"},
		"an idle member gets a chance": {
			scene{members: "ab", owners: "a", failedOn: on{"0": "a"}, failing: "a", probing: "b"}, "b"},
		"a failing member gets no other partitions": {
			scene{members: "ab", owners: "bbbb", failing: "a"}, "bbbb"},
		"except those that no other member can take": {
			scene{members: "ab", owners: "bb--", capacity: 3, failing: "a"}, "bbba"},
		"or can claim": {
			scene{members: "ab", owners: "bb", failing: "a", lacks: on{"1": "b"}}, "ba"},
		"or that an operator has pinned to it": {
			scene{members: "ab", owners: "bb", failing: "a", controls: groups.Controls{Pinned: pinned}}, "ba"},
		"or has released from the only other member": {
			scene{members: "ab", owners: "bb", failing: "a", controls: groups.Controls{Excluded: excluded}}, "ba"},
		"a pin does not pull a partition back to where it has failed": {
			scene{members: "ab", owners: "bb", failedOn: on{"1": "a"}, failing: "a", controls: groups.Controls{Pinned: pinned}},
			"bb"},
		"nor bring other partitions with it": {
			scene{members: "ab", owners: "bbbb", failing: "a", controls: groups.Controls{Pinned: pinned}}, "babb"},
		"a probing member with quiet partitions gets a chance too": {
			scene{members: "ab", owners: "ab", failedOn: on{"0": "a"}, failing: "a", probing: "b"}, "bb"},
		"a probing member gets its share": {
			scene{members: "ab", owners: "bbbb", probing: "a"}, "bbaa"},
		"a partition stays on its third member": {
			scene{members: "abcd", owners: "cabcd", failedOn: on{"0": "abc"}}, "cabcd"},
		"it does not visit further spare members": {
			scene{members: "abcd", owners: "c", failedOn: on{"0": "abc"}, probing: "abc"}, "c"},
		"it leaves three broken members for one that works": {
			scene{members: "abcd", owners: "cd", failedOn: on{"0": "abc"}, probing: "abc"}, "dd"},
		"or for a new process": {
			scene{members: "abcd", owners: "c", failedOn: on{"0": "abc"}, probing: "abc", newcomers: "d"}, "d"},
		"a partition stays if the healthy member is full": {
			scene{members: "ab", owners: "ab", capacity: 1, failedOn: on{"0": "a"}, failing: "a"}, "ab"},
		"but a part waits for it": {
			scene{job: true, members: "ab", owners: "ab", capacity: 1, failedOn: on{"0": "a"}, failing: "a"}, "-b"},
		"and gets its next free place": {
			scene{job: true, members: "ab", owners: "---", capacity: 1, failedOn: on{"2": "a"}, failing: "a"}, "a-b"},
		"a part does not leave a healthy member for a broken one": {
			scene{job: true, members: "ab", owners: "a", capacity: 1, failedOn: on{"0": "a"}, failing: "b"}, "a"},
		"nor return to a broken one while the other is in trouble": {
			scene{job: true, members: "ab", owners: "-b", capacity: 1, failedOn: on{"0": "a"}, failing: "ab"}, "-b"},
	} {
		require.Equal(t, test.want, test.scene.plan(), name)
	}
}

// Whatever has failed, no member gets a partition that it cannot claim, the plans reach a fixed point, and a partition
// is unowned only if no member could run it, or if it is a part that waits for a better member.
func TestPlan_LeavesNoPartitionUnowned(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		members := "abcde"[:rapid.IntRange(1, 5).Draw(t, "members")]
		some := func(label string) string {
			picked := rapid.SliceOfNDistinct(rapid.SampledFrom([]byte(members)), 0, 3, rapid.ID).Draw(t, label)
			return string(picked)
		}
		s := scene{
			job:        rapid.Bool().Draw(t, "job"),
			capacity:   rapid.IntRange(0, 2).Draw(t, "capacity"),
			members:    members,
			owners:     string(rapid.SliceOfN(rapid.SampledFrom([]byte(members+"-")), 1, 8).Draw(t, "owners")),
			failing:    some("failing"),
			probing:    some("probing"),
			recovering: some("recovering"),
			failedOn:   make(on),
			lacks:      make(on),
		}
		for place := range s.owners {
			s.failedOn[strconv.Itoa(place)] = some("failed on")
			s.lacks[strconv.Itoa(place)] = some("lacks")
		}
		maps.DeleteFunc(s.failedOn, func(_, members string) bool { return members == "" })

		var seen []string
		for !slices.Contains(seen, s.owners) {
			seen = append(seen, s.owners)
			s.owners = s.plan()
		}
		require.Equal(t, seen[len(seen)-1], s.owners, "the plans go in circles")

		for place, owner := range strings.Split(s.owners, "") {
			partition := strconv.Itoa(place)
			require.NotContains(t, s.lacks[partition], owner)

			if owner != "-" || (s.job && s.failedOn[partition] != "") {
				continue
			}
			for id := range strings.SplitSeq(members, "") {
				isFull := s.capacity > 0 && strings.Count(s.owners, id) >= s.capacity
				require.True(t, isFull || strings.Contains(s.lacks[partition], id), "%s could run %s", id, partition)
			}
		}
	})
}
