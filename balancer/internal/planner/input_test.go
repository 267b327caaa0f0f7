package planner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/plan"
)

// newInput returns the input of a plan for the given members.
func newInput(partitions []string, members ...string) *input {
	in := &input{memberAt: make(map[string]int32)}
	in.Partitions = partitions
	for i, id := range members {
		in.Members, in.memberAt[id] = append(in.Members, plan.Member{ID: id}), int32(i)
	}
	return in
}

// If several members fail a partition, the partition is the likely cause. They are assigned other partitions, unless
// they have failed others as well.
func TestFailingPartitionDoesNotCordonMembers(t *testing.T) {
	t.Parallel()
	excluded := map[string]groups.Control{"a": {OwnerID: "a"}, "b": {OwnerID: "b"}}
	for _, test := range []struct {
		avoid    map[string]map[string]groups.Control
		cordoned []bool
	}{
		{map[string]map[string]groups.Control{"0": excluded}, []bool{false, false, false}},
		{map[string]map[string]groups.Control{"0": excluded, "1": {"b": excluded["b"]}}, []bool{false, true, false}},
		{map[string]map[string]groups.Control{"0": excluded, "1": excluded}, []bool{true, true, false}},
		{map[string]map[string]groups.Control{"1": {"b": {OwnerID: "b", SetAt: time.Now()}}}, []bool{false, false, false}},
	} {
		in := newInput([]string{"0", "1"}, "a", "b", "c")
		in.addControls(&groups.Controls{Excluded: test.avoid})
		for i, cordoned := range test.cordoned {
			require.Equal(t, cordoned, in.Members[i].Cordoned, "%v, %s", test.avoid, in.Members[i].ID)
		}
	}
}

// An operator can assign a partition to a failing member, with a pin or an exclusion.
func TestOperatorControlsOverrideFailures(t *testing.T) {
	t.Parallel()
	failed := map[string]groups.Control{"a": {OwnerID: "a"}}
	for name, change := range map[string]func(*groups.Controls){
		"a pin": func(c *groups.Controls) {
			c.Excluded = map[string]map[string]groups.Control{"0": failed}
			c.Pinned = map[string]groups.Control{"1": {OwnerID: "a", SetAt: time.Now()}}
		},
		"an exclusion of the other member": func(c *groups.Controls) {
			c.Excluded = map[string]map[string]groups.Control{"0": failed, "1": {"b": {OwnerID: "b", SetAt: time.Now()}}}
		},
	} {
		in := newInput([]string{"0", "1"}, "a", "b")
		in.Owner = []int32{1, 1}
		var controls groups.Controls
		change(&controls)
		in.addControls(&controls)
		require.Equal(t, []int32{1, 0}, plan.Assign(in.Input), name)
	}
}
