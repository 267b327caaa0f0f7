package record

import "time"

// HungAfter is the age from which Tenure's own tools consider the owner of an overdue ownership hung. It is the longest
// default expiration interval of the SDKs.
const HungAfter = 2 * time.Minute

// Processor is what a process with an Event Hubs SDK client states about itself in a group, beyond its ownerships. The
// record is on the process's lease, and exists only while one of its lists has entries.
type Processor struct {
	// Host is the process's machine or pod. It is informational and may be empty.
	Host string `json:"host"`

	// Overdue holds the ownerships that the client has not renewed in time, by partition ID.
	Overdue map[string]Overdue `json:"overdue,omitempty"`

	// Unclaimed lists the partitions that the client reads and checkpoints without claiming them, sorted.
	Unclaimed []string `json:"unclaimed,omitempty"`
}

// Container is the value of a [ControlContainer].
type Container struct {
	Name string `json:"name"`
}

// Overdue is the age of an ownership. It is a duration by the owner's clock, so that no two clocks are compared.
type Overdue struct {
	// ETag identifies the ownership. The entry says nothing about a record with another etag.
	ETag string `json:"etag"`

	// Seconds is the time since the latest renewal, rounded up to when the entry is next rewritten.
	Seconds int64 `json:"seconds"`
}

// Age returns Seconds as a duration, between 0 and a year.
func (o Overdue) Age() time.Duration {
	const year = 365 * 24 * 60 * 60
	return time.Duration(min(max(o.Seconds, 0), year)) * time.Second
}
