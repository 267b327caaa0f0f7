package inspect

import (
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

// Etcd describes the health of etcd as seen by a reader.
type Etcd struct {
	// Unavailable is the reason why etcd does not respond to this user, or nil.
	Unavailable error

	// Blocked is the reason why a fleet cannot write, or nil. etcd may still serve reads and renew leases.
	Blocked *problem.Error

	// IsSlow means that Blocked is only about the time that writes take.
	IsSlow bool

	// ReadOnly is set if this user has only read access, which is enough for a monitor but not for a fleet.
	ReadOnly bool

	// ForeignEndpoints is the number of endpoints that lead to another cluster, which this process does not use.
	ForeignEndpoints int

	// Revision is that of a linearizable read, or 0 if there was none.
	Revision int64

	// Last is when etcd last responded. It may be zero.
	Last time.Time

	// Since is when the current problem started. It may be zero.
	Since time.Time
}

// Banner returns the etcd problem that every screen shows at the top. Its What is empty if etcd is healthy. Its
// times are in the zone of now.
func (e Etcd) Banner(now time.Time, all ...*View) Finding {
	// Read access is enough for a monitor. But if a fleet runs as the same user, its members cannot even join.
	lacksMembers := func(v *View) bool { return v.Summary.Unowned > 0 && v.Summary.Members == 0 }

	clock := func(t time.Time) string { return t.In(now.Location()).Format("15:04:05 MST") }

	f := Finding{Severity: Problem, About: "etcd"}
	switch {
	case e.Blocked != nil:
		f.What = e.Blocked.What
		f.Do = e.Blocked.Steps()
		if !e.Since.IsZero() {
			f.What += ", since " + clock(e.Since)
		}

		f.What += ". No checkpoint is stored, and no partition moves."
	case e.Unavailable != nil:
		f.What = fmt.Sprintf("etcd has not responded for %v. This is how it was at %s.",
			now.Sub(e.Last).Truncate(time.Second), clock(e.Last))
		if e.ForeignEndpoints > 0 {
			f.What += " Another etcd cluster responds in its place."
		}

		f.Do = append(Say("Handlers stop when their leases expire, and resume when etcd is back."), runDoctor())
	case e.ForeignEndpoints > 0:
		f.What = "etcd's endpoints lead to different clusters. A node may have lost its data, and formed its own."
		f.Do = []advice.Advice{runDoctor()}
	case e.ReadOnly && slices.ContainsFunc(all, lacksMembers):
		f.What = "a group has no members, and this etcd user may only read. A fleet cannot run as the same user."
		f.Do = Say("Give the fleet its own user: see docs/etcd/access-control.md.")
	}

	return f
}
