package checker

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// Run is the record of a group.
type Run struct {
	Partitions []string
	Reports    map[string][]member.Report // by member
	Changes    []Change                   // of the group
	Gaps       []string                   // in the record of etcd's history

	// TTL is the TTL of the leases.
	TTL time.Duration

	// Revoked has the times at which another client revoked a member's lease. The member's handlers continue until it
	// notices, for at most the TTL. An interval ends with the response to the revocation or, without one, when no copy
	// can arrive any more.
	Revoked map[string][]Interval

	// LeaderResumed has the times at which a paused leader of etcd resumed. It may revoke leases although clients renewed
	// them with its successor; etcd 3.7.3 does this in a quarter of the cases. An interval ends when none of its requests
	// can arrive any more.
	LeaderResumed []Interval

	// Killed has the periods in which members were killed. They may handle events until the signal arrives. A
	// successor may revoke the lease of a dead process immediately.
	Killed map[string][]Interval

	// Left are members that left the group and revoked their leases.
	Left map[string]bool

	// Drain is how long a handler may take to drain. With 0, this is not checked.
	Drain time.Duration

	// NoSpace has the times at which etcd was out of space. A member that leaves then cannot write its last checkpoints.
	NoSpace []Interval
}

// Interval is a period of time.
type Interval struct{ From, To time.Duration }

// Violation is a violation of a guarantee.
type Violation struct {
	Check string // name of the check
	Text  string
}

func (v Violation) String() string { return v.Check + ": " + v.Text }

// Violations are the results of a run's checks.
type Violations []Violation

// String lists the first of them.
func (v Violations) String() string {
	const enough = 20
	var text strings.Builder
	for i, one := range v {
		if i == enough {
			fmt.Fprintf(&text, "and %d more\n", len(v)-enough)
			break
		}
		fmt.Fprintln(&text, one)
	}
	return text.String()
}

// Of returns the violations that one check found.
func (v Violations) Of(check string) Violations {
	return slices.DeleteFunc(slices.Clone(v), func(one Violation) bool { return one.Check != check })
}

// Stats counts what the checks examined.
type Stats struct {
	Events          int64 // in the stream, up to the last handled one
	Repeated        int64 // times that an event was handled again
	NotCheckpointed int64 // handled events after the last checkpoint
	Checkpoints     int   // in etcd
	Acknowledged    int   // successful calls
	Unknown         int   // calls with an unknown outcome
	Rejected        int
	Tenures         int
	Transactions    int // of members, with a response
}

// Add adds b to a.
func (a *Stats) Add(b Stats) {
	a.Events += b.Events
	a.Repeated += b.Repeated
	a.NotCheckpointed += b.NotCheckpointed
	a.Checkpoints += b.Checkpoints
	a.Acknowledged += b.Acknowledged
	a.Unknown += b.Unknown
	a.Rejected += b.Rejected
	a.Tenures += b.Tenures
	a.Transactions += b.Transactions
}
