package balancer

import (
	"maps"
	"time"
)

// droppedSet holds the partitions that the source has recently stopped listing. The member's record marks them among
// those that it lacks, so that the planner can tell them from partitions that have lost their last member.
//
// Entries expire. Suppose that a device has moved from our zone to another, whose members die a week later. If we still
// said that we have dropped the device, nothing would report that it has stopped.
//
// The value is when an entry expires. It is zero until a sync has succeeded, so an outage of etcd loses no entry.
type droppedSet map[string]time.Time

func (d droppedSet) has(id string) bool {
	_, found := d[id]
	return found
}

// follow accounts for a change of the source's list. Both lists must be in byte order.
func (d droppedSet) follow(before, after []string) {
	maps.DeleteFunc(d, func(id string, _ time.Time) bool { return contains(after, id) })

	for _, id := range without(before, after) {
		d[id] = time.Time{}
	}
}

// stated starts the time of the entries that a successful sync has had in its input.
func (d droppedSet) stated(synced droppedSet, options *Options) {
	// By then, the other members have called their sources too, and the partition is drained. The rest is for a new planner.
	expiresAt := time.Now().Add(2*options.SourceInterval + options.DrainTimeout + time.Minute)

	for id := range synced {
		if at, found := d[id]; found && at.IsZero() {
			d[id] = expiresAt
		}
	}
}

// unexpired removes the entries that have expired, and returns a copy of the others.
func (d droppedSet) unexpired() droppedSet {
	now := time.Now()
	maps.DeleteFunc(d, func(_ string, expiresAt time.Time) bool { return !expiresAt.IsZero() && now.After(expiresAt) })

	return maps.Clone(d)
}
