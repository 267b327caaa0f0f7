package record

import "github.com/tenure-go/tenure"

// A request to etcd selects one contiguous range of keys. So the kinds are named such that those which a reader needs
// are neighbors, and those which change often or are numerous lie outside:
//
//	assignment, checkpoint              in no range
//	control, grace, holdover, member    PlannerRange, MembershipRange and LeasedRange
//	ownership, planner, processor       MembershipRange and LeasedRange
//	report/failure, report/lag          LeasedRange
//	skipped                             in no range
//
// This file has all ranges that span several kinds, apart from that of a whole group. Each includes from, and excludes
// to.

// PlannerRange returns the range of the records that plans are made from. Each change in it wakes the planner.
func (k Keys) PlannerRange(g tenure.Group) (from, to string) {
	return k.span(g, KindControl, KindMember)
}

// MembershipRange returns the range of the records that show who is in a group, and who owns what. It does not change
// while the group only processes events.
func (k Keys) MembershipRange(g tenure.Group) (from, to string) {
	return k.span(g, KindControl, KindProcessor)
}

// LeasedRange returns the range of the records that can have a lease.
func (k Keys) LeasedRange(g tenure.Group) (from, to string) {
	return k.span(g, KindControl, KindLag)
}

// span returns the range of the kinds from first through last.
func (k Keys) span(g tenure.Group, first, last Kind) (from, to string) {
	// "0" is the character after "/".
	return k.Key(g, first, ""), k.Group(g) + string(last) + "0"
}
