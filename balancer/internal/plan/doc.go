// Package plan decides which member of a group should own which partition.
//
// Its functions are pure: they have no I/O, clock or randomness. The group's planner calls [Assign] with the
// previous plan and the current members and settings.
//
//	to := plan.Assign(plan.Input{
//		Partitions: []string{"0", "1", "2"},
//		Members:    []plan.Candidate{{ID: "a"}, {ID: "b"}},
//		Owner:      []int32{0, 0, 0}, // a owns all three
//	})
//	// to is 0, 0, 1: a keeps two, and b gets the last
//
// # Rules
//
// A fixed member keeps its partitions, and a paused partition is unowned. Neither counts for the balance. For all other
// partitions, these rules apply in order of priority:
//
//  1. Capacities are respected. A draining member gets no partitions, and a cordoned one gets no additional ones. No
//     member gets a partition that it is barred from.
//  2. Pins are respected, if the member may own the partition. If a member has more pins than capacity, partitions that
//     it already owns take precedence.
//  3. As many partitions as possible have an owner.
//  4. No member is assigned a partition that it is excluded from, while another member has capacity.
//  5. The load is balanced: the highest number of partitions per weight is as low as possible, then the next highest,
//     and so on. This is the D'Hondt method. Without weights and limits, the numbers differ by at most one.
//  6. On a tie, the members with the fewest partitions in other groups get more, see [Input].AvoidsMoves.
//  7. The fewest running partitions move, and then the fewest unstarted ones. A member with too many partitions keeps
//     its first ones.
//
// If the input has loads, these rules replace the last three:
//
//  5. Running partitions stay on their members. The others go to the members with the lowest load per weight, the
//     busiest partition first.
//  6. A member whose load is more than an eighth above its share loses partitions until it is at most a tenth above
//     it. As few partitions as possible move. A partition whose load exceeds a share counts as its owner's share.
//
// Loads fluctuate, so a group keeps using the same loads until [Steady] finds that the latest ones would have moved
// partitions for ten minutes.
//
// By count, when a member joins, partitions move only to that member. When a member leaves, or partitions are added, no
// other partitions move. By load, a few others may move too. With exclusions, the balance may be worse and more
// partitions may move.
//
// # Algorithm
//
// [Assign] first assigns the partitions that need a certain member, and those that some members are excluded from. It
// then computes a quota for each member: one seat after the other goes to the member with the lowest load. Partitions
// stay on their members within the quotas, and the others go to members below their quota.
//
// If members are barred from partitions, quotas may be impossible to fill. Partitions then move one at a time, along
// chains of members. Rule 5 still holds, but none moves for the sake of rule 6, and a few more may move than rule 7
// allows.
//
// By load, partitions move off an overloaded member one at a time: the partition that best balances it with another
// member. If no single move helps, a partition is exchanged for several less busy ones.
//
// Throughout the package, p and q are indexes of partitions, and m and n are usually indexes of members.
package plan
