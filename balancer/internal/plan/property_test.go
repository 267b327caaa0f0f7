package plan

import (
	"cmp"
	"fmt"
	"math/big"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// Maximum sizes of groups in tests that do not compare with all assignments.
const (
	somePartitions = 60
	someMembers    = 8
)

func counts(in Input, to []int32) []int {
	counts := make([]int, len(in.Members))
	for _, m := range to {
		if m != None {
			counts[m]++
		}
	}
	return counts
}

// requireFair fails the test if moving one seat to another member would improve the balance.
func requireFair(t require.TestingT, in Input, to []int32) {
	n := counts(in, to)
	load := func(m, count int) *big.Rat {
		return big.NewRat(int64(count), int64(max(in.Members[m].Weight, 1)))
	}
	for from := range n {
		for there := range n {
			if c := in.Members[there].Capacity; n[from] > 0 && from != there && (c <= 0 || n[there] < c) {
				require.LessOrEqual(t, load(from, n[from]).Cmp(load(there, n[there]+1)), 0, "%+v\n%v", in, to)
			}
		}
	}
}

func TestAssign_IsFair(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.unequal(d(0, somePartitions), d(0, someMembers))
		in.Owner = d.members(in, 4)
		to := Assign(in)
		requireFair(t, in, to)
		room := 0
		for _, m := range in.Members {
			room += len(to)
			if m.Capacity > 0 {
				room += min(m.Capacity, len(to)) - len(to)
			}
		}
		total := 0
		for m, n := range counts(in, to) {
			total += n
			if c := in.Members[m].Capacity; c > 0 {
				require.LessOrEqual(t, n, c)
			}
		}
		require.Equal(t, min(len(to), room), total)
	})
}

// TestAssign_UniformCountsDifferByAtMostOne checks that without weights and capacities, counts differ by at most one.
func TestAssign_UniformCountsDifferByAtMostOne(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.uniform(d(0, somePartitions), d(1, someMembers))
		n := counts(in, Assign(in))
		require.LessOrEqual(t, slices.Max(n)-slices.Min(n), 1, "%v", n)
	})
}

// balanced returns a group whose partitions are owned as planned.
func (d draw) balanced() Input {
	in := d.unequal(d(0, somePartitions), d(1, someMembers))
	in.Owner = d.members(in, 4)
	in.Owner = Assign(in)
	return in
}

// TestAssign_IsStable checks that a plan does not change once it has been carried out.
func TestAssign_IsStable(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(0, somePartitions), d(0, someMembers))
		in.Load = d.loads(len(in.Partitions))
		in.Unstarted = d.unstarted(len(in.Partitions))
		in.Owner = Assign(in)

		in.Unstarted = nil
		require.Equal(t, in.Owner, Assign(in), "%+v", in)
	})
}

// A member leaves, and its replacement joins before the others have started its partitions.
func TestAssign_ReplacementTakesUnstartedPartitions(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Input){
		"by count":  func(*Input) {},
		"by load":   func(in *Input) { in.Load = []int64{90, 110, 100, 100, 105, 95, 100, 100} },
		"by chains": func(in *Input) { in.Barred = [][2]int32{{7, 0}} },
	} {
		// Member 0 is the replacement, and 1 and 2 are waiting for partitions 0 and 1.
		in := uniform(8, 4)
		in.Owner = []int32{1, 2, 1, 1, 2, 2, 3, 3}
		in.Unstarted = []bool{true, true}
		change(&in)

		require.Equal(t, []int32{0, 0, 1, 1, 2, 2, 3, 3}, Assign(in), name)
	}
}

func TestAssign_MovesOnlyToNewMember(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.balanced()
		joined := d.index(len(in.Members) + 1)
		in.Members = slices.Insert(slices.Clone(in.Members), int(joined), d.unequal(0, 1).Members[0])
		for p, m := range in.Owner {
			if m >= joined {
				in.Owner[p]++
			}
		}
		to := Assign(in)
		requireFair(t, in, to)
		for p, m := range to {
			if h := in.Owner[p]; m != h && h != None {
				require.Equal(t, joined, m, "%+v\n%v", in, to)
			}
		}
	})
}

func TestAssign_LeaveMovesNoOtherPartitions(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.balanced()
		gone := d.index(len(in.Members))
		in.Members = slices.Delete(slices.Clone(in.Members), int(gone), int(gone)+1)
		for p, m := range in.Owner {
			switch {
			case m == gone:
				in.Owner[p] = None
			case m > gone:
				in.Owner[p]--
			}
		}
		requireNoMoves(t, in)
	})
}

func TestAssign_NewPartitionsMoveNoOthers(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.balanced()
		for range d(1, 20) {
			at := d(0, len(in.Owner))
			in.Owner = slices.Insert(in.Owner, at, None)
		}
		in.Partitions = ids(len(in.Owner))
		requireNoMoves(t, in)
	})
}

func requireNoMoves(t require.TestingT, in Input) {
	to := Assign(in)
	for p, h := range in.Owner {
		if h != None {
			require.Equal(t, h, to[p], "%+v\n%v", in, to)
		}
	}
	requireFair(t, in, to)
}

// TestAssign_RespectsConstraints checks for groups of all kinds that members own only partitions that they may have,
// and that decided partitions are assigned as decided.
func TestAssign_RespectsConstraints(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(0, somePartitions), d(0, someMembers))
		in.Load = d.loads(len(in.Partitions))
		before := fmt.Sprintf("%+v", in)
		to := Assign(in)
		require.Equal(t, before, fmt.Sprintf("%+v", in), "Assign must not change the input")
		for m, n := range counts(in, to) {
			if member := in.Members[m]; !member.Fixed && member.Capacity > 0 {
				require.LessOrEqual(t, n, member.Capacity)
			}
		}
		for p, m := range to {
			h := in.Owner[p]
			switch paused := in.Paused != nil && in.Paused[p]; {
			case in.Owner[p] != None && in.Members[in.Owner[p]].Fixed:
				require.Equal(t, in.Owner[p], m, "a fixed member keeps its partitions")
			case paused:
				require.Equal(t, None, m, "a paused partition is unowned")
			case m != None:
				require.False(t, in.Members[m].Fixed, "a fixed member gets no partitions")
				require.False(t, in.Members[m].Draining, "a draining member gets no partitions")
				require.True(t, h == m || !in.Members[m].Cordoned, "a cordoned member gets no other partitions")
			}
		}
	})
}

// TestAssign_RespectsPins checks that pins are respected if the member can own all partitions that are pinned to it.
func TestAssign_RespectsPins(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(0, somePartitions), d(1, someMembers))
		in.Pin, in.Excluded, in.Load = d.members(in, 2), nil, d.loads(len(in.Partitions))
		to := Assign(in)
		for p, bound := range boundPins(in) {
			if bound != None {
				require.Equal(t, bound, to[p], "%+v\n%v", in, to)
			}
		}
	})
}

// TestAssign_RespectsExclusions checks that an excluded member is assigned a partition only if no other member can own
// it.
func TestAssign_RespectsExclusions(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(0, somePartitions), d(1, someMembers))
		in.Pin, in.Excluded, in.Load = nil, d.exclusions(in, 2*len(in.Partitions)), d.loads(len(in.Partitions))
		for m := range in.Members {
			in.Members[m].Capacity = 0
		}
		requireExclusions(t, in)
	})
}

// TestAssign_BalancesWithManyExclusions checks that the load stays roughly balanced if many handlers fail.
func TestAssign_BalancesWithManyExclusions(t *testing.T) {
	d := random(t)
	for range 10 {
		in := d.uniform(1_200, 6)
		in.Excluded = d.exclusions(in, 3*len(in.Partitions))
		requireExclusions(t, in)
		n := counts(in, Assign(in))
		require.LessOrEqual(t, slices.Max(n)-slices.Min(n), len(in.Partitions)/10, "%v", n)
	}
}

func requireExclusions(t require.TestingT, in Input) {
	to := Assign(in)
	for p, m := range to {
		if m == None || in.Members[m].Fixed || !excludes(in, p, m) {
			continue
		}
		for other, member := range in.Members {
			require.False(t, takes(member) && !excludes(in, p, int32(other)), "%d to %d: %+v\n%v", p, m, in, to)
		}
	}
}

// found is a partition as read from the records, which refer to members by id.
type found struct {
	id, owner, pin string
	excluded       []string
}

// arrange creates the input from partitions and members in any order.
func arrange(partitions []found, members []Candidate) Input {
	partitions, members = slices.Clone(partitions), slices.Clone(members)
	slices.SortFunc(partitions, func(p, q found) int { return cmp.Compare(p.id, q.id) })
	slices.SortFunc(members, func(m, n Candidate) int { return cmp.Compare(m.ID, n.ID) })
	index := map[string]int32{nobody: None}
	for i, m := range members {
		index[m.ID] = int32(i)
	}
	in := Input{Members: members}
	for i, p := range partitions {
		in.Partitions = append(in.Partitions, p.id)
		in.Owner, in.Pin = append(in.Owner, index[p.owner]), append(in.Pin, index[p.pin])
		for _, id := range p.excluded {
			in.Excluded = append(in.Excluded, [2]int32{int32(i), index[id]})
		}
	}
	return in
}

const nobody = "nobody"

// TestAssign_IgnoresInputOrder checks that the plan does not depend on the order of partitions, members and exclusions,
// nor on duplicates.
func TestAssign_IgnoresInputOrder(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(0, somePartitions), d(1, someMembers))
		in.Paused = nil
		id := func(members []int32, p int) string {
			if m := entry(members, p); m != None {
				return in.Members[m].ID
			}
			return nobody
		}
		partitions := make([]found, len(in.Partitions))
		for p := range partitions {
			partitions[p] = found{id: in.Partitions[p], owner: id(in.Owner, p), pin: id(in.Pin, p)}
		}
		for _, pair := range append(in.Excluded, in.Excluded...) {
			partition := &partitions[pair[0]]
			partition.excluded = append(partition.excluded, in.Members[pair[1]].ID)
		}
		shuffled := arrange(
			rapid.Permutation(partitions).Draw(t, "partitions"), rapid.Permutation(in.Members).Draw(t, "members"))
		require.Equal(t, Assign(in), Assign(shuffled))
	})
}

// TestAssign_ToleratesMalformedInput checks that any input results in a plan with valid owners.
func TestAssign_ToleratesMalformedInput(t *testing.T) {
	t.Parallel()
	index := rapid.OneOf(rapid.Int32Range(-5, 12), rapid.Int32())
	indices := rapid.SliceOfN(index, -1, 15)
	rapid.Check(t, func(t *rapid.T) {
		in := Input{
			Partitions: rapid.SliceOfN(rapid.StringN(0, 1, -1), -1, 12).Draw(t, "partitions"),
			Members: rapid.SliceOfN(rapid.Custom(func(t *rapid.T) Candidate {
				return Candidate{
					ID:       rapid.StringN(0, 1, -1).Draw(t, "id"),
					Weight:   rapid.OneOf(rapid.IntRange(-1, 3), rapid.Int()).Draw(t, "weight"),
					Capacity: rapid.OneOf(rapid.IntRange(-1, 3), rapid.Int()).Draw(t, "capacity"),
					Cordoned: rapid.Bool().Draw(t, "cordoned"),
					Draining: rapid.Bool().Draw(t, "draining"),
					Fixed:    rapid.Bool().Draw(t, "fixed"),
				}
			}), -1, 8).Draw(t, "members"),
			Owner:  indices.Draw(t, "owner"),
			Pin:    indices.Draw(t, "pin"),
			Load:   rapid.SliceOfN(rapid.Int64(), -1, 15).Draw(t, "load"),
			Paused: rapid.SliceOfN(rapid.Bool(), -1, 15).Draw(t, "paused"),
		}
		for _, p := range indices.Draw(t, "excluded from") {
			in.Excluded = append(in.Excluded, [2]int32{p, index.Draw(t, "excluded")})
		}
		to := Assign(in)
		require.Len(t, to, len(in.Partitions))
		for _, m := range to {
			require.GreaterOrEqual(t, m, None)
			require.Less(t, int(m), max(len(in.Members), 0))
		}
	})
}
