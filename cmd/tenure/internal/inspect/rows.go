package inspect

import (
	"iter"
	"maps"
	"slices"
	"strconv"

	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// A [Partition] takes 600 bytes, and most of it repeats the snapshot. So a view keeps a small row for each partition,
// and builds the Partition whenever it is asked for it.

// row is what follows for a partition from the group's other records, and what the view selects partitions by.
type row struct {
	id       string
	owner    string
	movingTo string // see [Partition].MovingTo
	listed   string // see [Partition].Listed
	state    string // of its [Condition], without regard to its lag

	isInList    bool // the group's list has it
	isKnown     bool // it has more than a checkpoint or a corrupt record, which may be all that a removed one has left
	isRemoved   bool
	isUnread    bool // see [View.withUnread]
	isPaused    bool
	isLost      bool
	isCorrupt   bool
	mayHaveFact bool // unless this is set, only a [History] can find something unusual
}

func (r *row) hasEnded() bool { return Condition{State: r.state}.HasEnded() }

// rowsOf returns a sorted row for each partition that a group lists or has records for. It sets only id, isInList,
// isKnown, and as movingTo the member that the partition is assigned to.
func rowsOf(s *groups.Snapshot, abandoned groups.Abandoned, corrupt map[string][]string) []row {
	size := len(s.Only)
	if s.Only == nil {
		size = max(len(s.Controls.Partitions), s.Checkpoints.Len())
	}

	rows := make([]row, 0, size)
	index := make(map[string]int, size)

	add := func(ids iter.Seq[string], r row) {
		for id := range ids {
			_, exists := index[id]
			if !exists && (s.Only == nil || slices.Contains(s.Only, id)) {
				index[id] = len(rows)
				r.id = id
				rows = append(rows, r)
			}
		}
	}

	add(slices.Values(s.Controls.Partitions), row{isInList: true, isKnown: true})
	add(s.Ownerships.IDs(), row{isKnown: true})
	add(maps.Keys(s.Controls.Paused), row{isKnown: true})
	add(slices.Values(abandoned.Partitions[:min(len(abandoned.Partitions), maxAbandonedRows)]), row{isKnown: true})
	add(maps.Keys(corrupt), row{})
	add(s.Checkpoints.IDs(), row{})

	// The assignments of absent members do not count.
	for _, member := range Sorted(s.Members) {
		for _, id := range s.Assignments[member].Partitions {
			if i, exists := index[id]; exists {
				rows[i].movingTo = member
			}
		}
	}

	sortRows(rows)

	return rows
}

func sortRows(rows []row) { slices.SortFunc(rows, func(a, b row) int { return Natural(a.id, b.id) }) }

// completeRows sets the fields that [rowsOf] leaves out.
func (v *View) completeRows() {
	s := v.Snapshot
	members := Sorted(s.Members)

	lacking := make(map[string][]string)
	for _, member := range members {
		for _, id := range s.Members[member].Lacks {
			lacking[id] = append(lacking[id], member)
		}
	}

	for i := range v.rows {
		r := &v.rows[i]
		r.owner = s.Ownerships.Get(r.id).OwnerID

		_, finished := s.Controls.Finished[r.id]
		if finished || r.movingTo == r.owner {
			r.movingTo = ""
		}

		r.isRemoved = !r.isKnown && isListCurrent(s, r.id)
		switch notListedBy := lacking[r.id]; {
		case len(notListedBy) == 0:
		case r.isRemoved:
			// It has just left the list, and some members have yet to notice.
		case len(notListedBy) == len(members):
			r.isRemoved = !finished
		default:
			listedBy := lists.Filter(members, func(m string) bool { return !slices.Contains(notListedBy, m) })
			r.listed = "listed by " + Some(listedBy, maxNamed) + ", but not by " + Some(notListedBy, maxNamed)

			// A member cannot claim a partition that it does not list.
			if slices.Contains(notListedBy, r.movingTo) {
				r.movingTo = ""
			}
		}

		pause, isPaused := s.Controls.Paused[r.id]
		r.isPaused = isPaused
		r.isLost = pause.Lost

		p := v.stored(r)
		r.state = p.Condition.State
		r.isCorrupt = len(p.Corrupt) > 0
		r.mayHaveFact = p.isUnusual()
	}
}

// stored returns what the snapshot alone tells about a partition.
func (v *View) stored(r *row) Partition {
	s := v.Snapshot
	if r.isUnread {
		condition := Condition{State: Unowned, Reason: "the stream has it, but no consumer has recorded it"}
		return Partition{ID: r.id, Rate: UnknownRate, Condition: condition, isUnread: true}
	}

	p := Partition{
		ID:          r.id,
		Rate:        UnknownRate,
		LagSeconds:  s.LagOf(r.id).Seconds,
		ReservedFor: s.ReservedFor(r.id),
		MovingTo:    r.movingTo,
		Listed:      r.listed,
		Corrupt:     v.corrupt[r.id],
		Controls:    controlsOf(s, r.id),
		isInList:    r.isInList,
		isAbandoned: v.abandoned.Has(r.id),
	}

	if o, ok := s.Ownerships.Lookup(r.id); ok {
		p.OwnerID = o.OwnerID
		p.Since = o.Since
		p.PreviousOwner = o.PreviousOwner
		p.Reason = o.Reason
		p.Revision, _ = strconv.ParseInt(o.ETag, 10, 64)
	}

	if c, ok := s.Checkpoints.Lookup(r.id); ok {
		p.Checkpoint = checkpointOf(c)
		p.Load = v.loadOf(r.id, c)
	}

	p.Condition = conditionOf(s, &p, r.isRemoved, v.unassigned.What, v.latestCheckpoint)

	return p
}

// measured returns a partition with what the view has measured, but without State.
func (v *View) measured(r *row) Partition {
	p := v.stored(r)
	p.Lag = v.lags[r.id]
	p.Rate = v.rateOf(r.id)
	p.Stuck = v.stuck[r.id]
	p.IsExpiring = v.expiring[r.id]
	p.NeedsAttention = v.needsAttention(r)

	// A handler that has no events to handle writes no checkpoints, but does not hang.
	isCaughtUp := p.Lag != nil && *p.Lag == 0
	if p.Condition.State == Quiet && isCaughtUp {
		p.Condition = Condition{}
	}

	return p
}

func (v *View) partitionOf(r *row) Partition {
	p := v.measured(r)
	p.State = v.StateOf(p, Names{})

	return p
}

// where yields the partitions whose rows match, in order, and without State.
func (v *View) where(matches func(*row) bool) iter.Seq[Partition] {
	return func(yield func(Partition) bool) {
		for i := range v.rows {
			if r := &v.rows[i]; matches(r) && !yield(v.measured(r)) {
				return
			}
		}
	}
}

// mayBeUnusual reports whether a partition may have facts, see [Partition.isUnusual].
func (v *View) mayBeUnusual(r *row) bool {
	return r.mayHaveFact || v.stuck[r.id] != "" || v.expiring[r.id]
}

// Len returns the number of [View.Partitions].
func (v *View) Len() int { return len(v.rows) }

// Partitions yields all partitions that the group lists or has records for, in [Natural] order.
func (v *View) Partitions() iter.Seq[Partition] {
	return func(yield func(Partition) bool) {
		for i := range v.rows {
			if !yield(v.partitionOf(&v.rows[i])) {
				return
			}
		}
	}
}

// At returns the partition with an index in [View.Partitions], without State.
func (v *View) At(index int) Partition { return v.measured(&v.rows[index]) }

// Active yields the partitions that have not ended, see [Condition.HasEnded]. They have no State.
func (v *View) Active() iter.Seq[Partition] {
	return v.where(func(r *row) bool { return !r.hasEnded() })
}

// MemberOf returns the member that has a partition in its [MemberView].Partitions, or "".
func (v *View) MemberOf(partition string) string {
	if owner := v.Snapshot.Ownerships.Get(partition).OwnerID; owner != "" {
		return owner
	}

	return v.Snapshot.ReservedFor(partition)
}

// OfMember yields the partitions that a member owns, or that are reserved for it. They have no State.
func (v *View) OfMember(member string) iter.Seq[Partition] {
	return v.where(func(r *row) bool { return v.MemberOf(r.id) == member })
}

// Unusual yields at least the partitions that would have a State. They have none.
func (v *View) Unusual() iter.Seq[Partition] { return v.where(v.mayBeUnusual) }

// Where returns the partitions for which matches returns true.
func (v *View) Where(matches func(Partition) bool) (found []Partition) {
	for p := range v.Partitions() {
		if matches(p) {
			found = append(found, p)
		}
	}

	return found
}

// Partition returns one of the partitions, if it exists.
func (v *View) Partition(id string) (p Partition, exists bool) {
	if r := v.rowOf(id); r != nil {
		return v.partitionOf(r), true
	}

	return p, false
}

// rowOf returns the row of a partition, or nil.
func (v *View) rowOf(id string) *row {
	i, exists := slices.BinarySearchFunc(v.rows, id, func(r row, id string) int { return Natural(r.id, id) })
	if !exists {
		return nil
	}

	return &v.rows[i]
}

// IDs returns the IDs of [View.Partitions].
func (v *View) IDs() []string { return idsOf(v.rows) }

// PartitionNames is [View.IDs] for a caller that needs no view.
func PartitionNames(s *groups.Snapshot) []string {
	return idsOf(rowsOf(s, s.Abandoned(), corruptOf(s)))
}

func idsOf(rows []row) []string { return lists.Map(rows, func(r row) string { return r.id }) }
