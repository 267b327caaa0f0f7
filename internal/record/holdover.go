package record

import (
	"fmt"
	"strconv"
	"strings"
)

// A member that has kept its lease through an election in etcd has two records of [KindHoldover]:
//
//	holdover/<lease>                   the anchor, on the member's lease
//	holdover/<lease>.<second lease>    the holdover, on the second lease
//
// A holdover is in force if its anchor is gone: etcd has deleted the member's ownerships, but its handlers may still be
// running. The member's own record cannot serve as the anchor, because a member with a grace deletes that before it
// drains. See lease/holdover.go for the rule.

// Holdover is the value of a holdover and of its anchor.
type Holdover struct {
	OwnerID string `json:"owner_id"`
}

// AnchorName returns the name of the anchor on a member's lease.
func AnchorName(lease int64) string {
	return fmt.Sprintf("%016x", uint64(lease)) //nolint:gosec // It is only a name.
}

// HoldoverName returns the name of the holdover for a member's lease, on a second lease.
func HoldoverName(lease, second int64) string { return AnchorName(lease) + "." + AnchorName(second) }

// ParseHoldover returns the member's lease in the name of a holdover or an anchor, and the second lease, which is 0 for
// an anchor. ok is false for all other names.
func ParseHoldover(name string) (lease, second int64, ok bool) {
	first, rest, isHoldover := strings.Cut(name, ".")
	lease = parseLease(first)
	if !isHoldover {
		return lease, 0, name == AnchorName(lease)
	}

	second = parseLease(rest)
	return lease, second, second != 0 && name == HoldoverName(lease, second)
}

// parseLease is the inverse of [AnchorName]. Its result for other names means nothing.
func parseLease(name string) int64 {
	lease, _ := strconv.ParseUint(name, 16, 64)
	return int64(lease) //nolint:gosec // AnchorName has converted it the other way.
}

// IsInForce reports whether a name is that of a holdover without an anchor. all has the names of the group's holdovers
// and anchors.
func IsInForce[V any](name string, all map[string]V) bool {
	anchor, _, hasSecond := strings.Cut(name, ".")
	if _, isAnchored := all[anchor]; isAnchored || !hasSecond {
		return false
	}

	_, _, ok := ParseHoldover(name)
	return ok
}
