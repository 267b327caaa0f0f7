// Package hublink has the rules for a link to a partition of an event hub: where it starts, its owner level, which of
// its events count, and what its errors mean. A consumer's stream and a Processor both follow them, so that they can
// share a group.
package hublink

// MaxCredit is the most events that the SDK prefetches, and the most that it allows in a call without prefetching.
const MaxCredit = 5000

// OwnerLevel returns the owner level of a member's link. With the fencing token as its level, Event Hubs itself
// disconnects the reader of a former owner. But while the group has owners that are not members, it is the level of the
// SDKs' Processors, which could not take over a link with a higher one.
func OwnerLevel(fencingToken int64, hasNonMembers bool) *int64 {
	if hasNonMembers {
		return new(int64(0))
	}

	return &fencingToken
}
