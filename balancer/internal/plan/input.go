package plan

// None is used in place of an index of Members for an unowned partition.
const None int32 = -1

// Candidate is a member of the group, or another owner of partitions.
type Candidate struct {
	ID string

	// Weight is the member's share relative to the other members. Values below 1 count as 1.
	Weight int

	// Capacity is the maximum number of partitions for the member. 0 means no limit.
	Capacity int

	// Elsewhere is the number of partitions that the member's pod has in other groups. On a tie, the member with fewer
	// gets more, see [Input].AvoidsMoves. It does not apply when balancing by load.
	Elsewhere int

	// Cordoned members get no additional partitions. Their partitions may still move to other members for balance.
	Cordoned bool

	// Draining members get no partitions, because they are leaving or an operator drains them.
	Draining bool

	// Fixed members keep exactly the partitions that they have, even if those are pinned to other members. They are
	// temporarily absent, or are consumers that do not follow the plan.
	Fixed bool
}

// Accepts reports whether the member may get additional partitions.
func (m Candidate) Accepts() bool { return !m.Cordoned && !m.Draining && !m.Fixed }

// Input is the state of a group. Indexes that are out of range count as [None].
type Input struct {
	// Partitions are the partition ids, in byte order and without duplicates.
	Partitions []string

	// Members are the members, in an order that is the same for each plan. On a tie, the first ones get more.
	Members []Candidate

	// Owner is the previous owner of each partition, as an index of Members. If it is nil, all partitions were unowned.
	Owner []int32

	// Unstarted reports for each partition whether its previous owner has yet to start it, for example because another
	// member still drains it. Moving such a partition stops nothing. Nil means that all partitions are running.
	Unstarted []bool

	// Pin is the member that each partition is pinned to by an operator, as an index of Members. Nil means no pins.
	Pin []int32

	// Excluded are pairs of a partition and a member. The member is not assigned the partition while another member can
	// own it.
	Excluded [][2]int32

	// Barred are pairs of a partition and a member that is never assigned it, even if it then stays unowned.
	Barred [][2]int32

	// Load is the relative load of each partition, see [Loads]. Values of 0 or less count as the mean. Nil means to
	// balance by count.
	Load []int64

	// Paused reports for each partition whether it must stay unowned. Nil means that none are paused.
	Paused []bool

	// AvoidsMoves means that [Candidate].Elsewhere breaks only the ties that need a move either way, so that no partition
	// moves to balance across groups.
	AvoidsMoves bool
}

// indexOf returns the member at index p of a slice such as Owner or Pin, or None if either is out of range.
func (in *Input) indexOf(slice []int32, p int) int32 {
	if p >= len(slice) {
		return None
	}

	if m := slice[p]; m >= 0 && int(m) < len(in.Members) {
		return m
	}

	return None
}

// isRunning reports whether a move of partition p would stop it.
func (in *Input) isRunning(p int) bool { return p >= len(in.Unstarted) || !in.Unstarted[p] }

// initial returns the current owner of partition p, and its new owner if that is already decided, otherwise open.
func (in *Input) initial(p int) (from, to int32) {
	owner := in.indexOf(in.Owner, p)
	switch {
	case owner != None && in.Members[owner].Fixed:
		return owner, owner
	case p < len(in.Paused) && in.Paused[p]:
		return None, None
	}

	return owner, open
}
