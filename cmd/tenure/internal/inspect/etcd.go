package inspect

import (
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

// Etcd is what a reader knows about etcd, besides the records.
type Etcd struct {
	// Silent is why etcd does not answer this user, or nil.
	Silent error

	// Blocked is why a fleet can write nothing, or nil. etcd may still answer readers and renew leases.
	Blocked *problem.Error

	// ReadOnly is set if this user may only read. That is fine for a monitor, and not for a fleet.
	ReadOnly *problem.Error

	// Last is when etcd has answered last, and Since when that began which is wrong now. Both may be zero.
	Last, Since time.Time
}

// Banner returns the problem with etcd, which every screen shows at the top. If etcd works, its What is empty.
func (e Etcd) Banner(now time.Time, all ...*View) Finding {
	f := Finding{Severity: Problem, About: "etcd"}
	switch {
	case e.Blocked != nil:
		f.What, f.Do = e.Blocked.What, e.Blocked.Do
		if !e.Since.IsZero() {
			f.What += ", since " + e.Since.Format(time.TimeOnly)
		}
		f.What += ". No checkpoint is stored, and no partition moves."
	case e.Silent != nil:
		f.What = fmt.Sprintf("etcd has not answered for %v. This is how it was at %s.",
			now.Sub(e.Last).Truncate(time.Second), e.Last.Format(time.TimeOnly))
		f.Do = "Handlers stop when their leases end, and continue when etcd is back. For details: tenure doctor"
	case e.ReadOnly != nil && slices.ContainsFunc(all, func(v *View) bool {
		return v.Summary.Unowned > 0 && v.Summary.Members == 0
	}):
		f.What, f.Do = e.ReadOnly.What+". If the fleet has the same user, it cannot work.", e.ReadOnly.Do
	}
	return f
}
