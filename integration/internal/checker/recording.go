package checker

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// Recording is the recorded history of a group.
type Recording struct {
	Partitions []string
	Reports    map[string][]member.Report // by member
	Changes    []Change                   // of the group
	Gaps       []string                   // in the record of etcd's history

	// TTL is the TTL of the leases.
	TTL time.Duration

	// Revoked lists the intervals in which another client revoked a member's lease. The member's handlers continue
	// until it notices, for at most the TTL. An interval ends with the response to the revocation or, if there was
	// none, when no copy of the request can still arrive.
	Revoked map[string][]Interval

	// LeaderResumed lists the intervals in which a paused etcd leader resumed. It may revoke leases even though clients
	// renewed them with its successor; etcd 3.7.3 does so in a quarter of the cases. An interval ends when none of its
	// requests can still arrive. Another member can then own a partition early, but handlers may overlap only if the
	// former owner has no holdover.
	LeaderResumed []Interval

	// Killed lists the intervals in which members were killed. They may handle events until the signal arrives. A
	// successor may revoke the lease of a dead process immediately.
	Killed map[string][]Interval

	// Left is the set of members that left the group and revoked their leases.
	Left map[string]bool

	// Drain is how long a handler may take to drain. Zero disables the check.
	Drain time.Duration

	// NoSpace lists the intervals in which etcd was out of space. A member that leaves during one cannot write its last
	// checkpoints.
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

// String lists the first few violations.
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
