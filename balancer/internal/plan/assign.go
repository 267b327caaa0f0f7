package plan

// Assign returns the index of the member that should own each partition. It is [None] if the partition is paused or no
// member has capacity for it. Assign does not modify the input.
func Assign(in Input) []int32 {
	a := newAssignment(in)

	// First the partitions that cannot go to just any member.
	a.bindPins()
	movable := a.undecided()
	a.bindRestricted()
	if len(a.barred) > 0 {
		a.placeStranded(movable)
	}

	if in.Load != nil {
		a.level(movable)
		return a.to
	}

	// Quotas assume that any partition can fill any seat.
	if len(a.barred) > 0 {
		a.balanceByChains(movable)
		return a.to
	}

	// By count, decide how many partitions each member gets, and then which.
	a.share()
	a.keep()
	a.fill()

	return a.to
}

// States of a partition in an unfinished assignment that has no new owner yet.
const (
	open       int32 = -3
	restricted int32 = -4 // open, and some members are excluded from it
)

// assignment is a plan in progress. Initially every partition is decided, open or restricted. First, partitions that
// need a specific member are bound to it. Then the open ones, which differ only in their current owner, are
// distributed.
type assignment struct {
	Input

	from     []int32         // by partition, the current owner
	to       []int32         // by partition, the new owner, open or restricted
	open     int             // number of open partitions
	excluded map[int][]int32 // by restricted partition, the members that are excluded from it
	barred   map[int][]int32 // the subset of those members that must not own it at all
	seats    []seats         // by member
	takers   int             // number of members that can get additional partitions
}

// seats counts the partitions that a member has, can have and should have.
type seats struct {
	weight   uint64
	capacity int // 0 if the member must not own partitions
	cordoned bool

	bound   int // partitions bound to the member
	held    int // bound, plus open partitions that it holds: its maximum without a move
	running int // held, without the unstarted open partitions: its maximum if those move
	quota   int // number of partitions that it should have
}

// saving is what it saves to give a seat to a member, from least to most.
type saving int

const (
	savesNothing saving = iota
	savesMove           // an unstarted partition stays
	savesStop           // a running partition stays
)

// saving returns what it saves to give the member another seat, if it has n.
func (s *seats) saving(n int) saving {
	switch {
	case s.running > n:
		return savesStop
	case s.held > n:
		return savesMove
	}

	return savesNothing
}

// limit returns the maximum number of partitions that the member may have.
func (s *seats) limit() int {
	if s.cordoned {
		return min(s.capacity, s.held)
	}

	return s.capacity
}

// takes reports whether the member may get additional partitions.
func (s *seats) takes() bool { return s.capacity > 0 && !s.cordoned }

func newAssignment(in Input) *assignment {
	a := &assignment{
		Input: in,
		from:  make([]int32, len(in.Partitions)),
		to:    make([]int32, len(in.Partitions)),
		seats: make([]seats, len(in.Members)),
	}

	for i, m := range in.Members {
		s := seats{weight: uint64(max(m.Weight, 1)), capacity: len(in.Partitions), cordoned: m.Cordoned}
		switch {
		case m.Draining, m.Fixed:
			s.capacity = 0
		case m.Capacity > 0:
			s.capacity = min(s.capacity, m.Capacity)
		}

		a.seats[i] = s
		if s.takes() {
			a.takers++
		}
	}

	for p := range a.to {
		a.from[p], a.to[p] = in.initial(p)
	}

	a.findRestricted()
	for p, to := range a.to {
		if to == open {
			a.count(p, 1)
		}
	}

	return a
}

// undecided reports for each partition whether it has no new owner yet.
func (a *assignment) undecided() []bool {
	all := make([]bool, len(a.to))
	for p, to := range a.to {
		all[p] = to == open || to == restricted
	}

	return all
}

// count adds an open partition to the counters, or removes it if times is -1.
func (a *assignment) count(p, times int) {
	a.open += times
	if owner := a.from[p]; owner != None {
		a.seats[owner].held += times
		if a.isRunning(p) {
			a.seats[owner].running += times
		}
	}
}

// bind decides the new owner of a partition before the open ones are distributed.
func (a *assignment) bind(p int, to int32) {
	if a.to[p] == open {
		a.count(p, -1)
	}

	a.to[p] = to
	if to != None {
		a.seats[to].bound++
		a.seats[to].held++
		a.seats[to].running++
	}
}

// keep leaves open partitions on their current owners, within the quotas. A member above its quota keeps its running
// partitions before the unstarted ones, and otherwise its first ones.
func (a *assignment) keep() {
	for _, running := range []bool{true, false} {
		for p, owner := range a.from {
			if a.to[p] != open || owner == None || a.isRunning(p) != running {
				continue
			}

			if s := &a.seats[owner]; s.bound < s.quota {
				a.to[p] = owner
				s.bound++
			}
		}
	}
}

// fill assigns the remaining partitions, in order, to the members below their quota, in order.
func (a *assignment) fill() {
	m := 0
	for p, to := range a.to {
		if to != open {
			continue
		}

		for m < len(a.seats) && a.seats[m].bound >= a.seats[m].quota {
			m++
		}

		if m == len(a.seats) {
			a.to[p] = None
			continue
		}

		a.to[p] = int32(m)
		a.seats[m].bound++
	}
}
