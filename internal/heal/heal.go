package heal

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

var errBehindWatches = errors.New("etcd's revision is lower than that of a watch")

// noTokenReused is the revision of a loss whose restore has raised etcd's revision. All fencing tokens are higher.
const noTokenReused = 1

// Owned is a partition that the process owned when it lost its lease.
type Owned struct {
	Group       tenure.Group
	PartitionID string
	Fence       int64 // the revision of its claim

	// The checkpoint that the owner has last read, or whose write etcd has last acknowledged. Both are zero if there
	// was none.
	Checkpoint []byte
	Revision   int64

	// SucceededAt is the revision of a response that has since shown the partition in other hands, or 0.
	SucceededAt int64
}

// Healer heals the groups of one session. Its calls must not overlap.
type Healer struct {
	session *session.Session

	// lostRevision is etcd's highest revision before a proven loss that is not yet healed, or 0. In a young etcd, the
	// writes of a first attempt could raise the revision so far that a second attempt would find no proof.
	lostRevision int64
}

// New returns the healer of a session.
func New(s *session.Session) *Healer { return &Healer{session: s} }

// group is one group during a call of [Healer.Heal].
type group struct {
	session *session.Session
	name    tenure.Group
	owned   []Owned
	recall  func() session.Memory // nil if the process knows only its own partitions

	mark    *mvccpb.KeyValue // its [record.ControlLost], or nil
	isLater bool             // a later version has taken it over
	kindAt  int64            // the revision at which its kind was created, or 0
}

// Heal finds out whether etcd has lost the records that the process knows, and if so, takes both steps. It reports
// whether etcd has: the revisions that the caller knows then mean nothing. Call it after each lost lease, before any
// claim. After an error, call it again. isReplaced means that etcd is another cluster, or was restored.
func (h *Healer) Heal(ctx context.Context, owned []Owned, isReplaced bool) (wasLost bool, err error) {
	// Take these before the read. A linearizable read cannot be older than a response that came before it.
	watched := h.session.WatchedRevision()
	known := h.session.HighestRevision()
	for _, o := range owned {
		known = max(known, o.Fence, o.Revision)
	}

	all := h.groupsOf(owned)
	revision, err := h.readMarks(ctx, all)
	if err != nil || len(all) == 0 {
		return false, err
	}

	// If etcd is emptied before a new member's first renewal or claim, only its watches know a higher revision, and it
	// would never see its assignment. That does not count as proof, because a watch can report its revision late, after
	// the session has adopted another history.
	if known <= revision && revision < watched {
		h.session.Resync(errBehindWatches)
	}

	switch {
	case revision < known:
		h.lostRevision = max(h.lostRevision, known)
	case revision-h.lostRevision > etcdrpc.RestoreJump:
		// An operator has restored a snapshot since the previous attempt.
		h.lostRevision = 0
	}

	wasLost = h.lostRevision > 0

	// A response with a higher revision than this etcd has came from the lost one, so it has shown a true successor.
	hasSuccessor := func(o Owned) bool { return o.SucceededAt > revision }

	for _, g := range all {
		g.owned = slices.DeleteFunc(g.owned, hasSuccessor)

		lostRevision := h.lostRevision
		isRestoredForMember := lostRevision == 0 && isReplaced && h.session.IsManaged()
		if isRestoredForMember && g.isYoungerThanSnapshot() {
			lostRevision = noTokenReused
		}

		wasHealed, err := g.heal(ctx, lostRevision)
		if err != nil {
			return false, fmt.Errorf("heal group %v after etcd has lost data: %w", g.name, err)
		}

		wasLost = wasLost || wasHealed
	}

	h.lostRevision = 0

	return wasLost, nil
}

// isYoungerThanSnapshot reports whether a restored etcd has lacked a member's group. A member joins before it claims,
// and the first to join creates the kind. So that is now missing, or another member has created it since our claims.
func (g *group) isYoungerThanSnapshot() bool {
	return g.kindAt == 0 || (len(g.owned) > 0 && g.kindAt > g.owned[0].Fence)
}

// groupsOf returns the groups that the process remembers, or in which it has owned partitions.
func (h *Healer) groupsOf(owned []Owned) []*group {
	byName := make(map[tenure.Group]*group)
	for name, recall := range h.session.Remembered() {
		byName[name] = &group{session: h.session, name: name, recall: recall}
	}

	for _, o := range owned {
		if byName[o.Group] == nil {
			byName[o.Group] = &group{session: h.session, name: o.Group}
		}

		byName[o.Group].owned = append(byName[o.Group].owned, o)
	}

	return slices.Collect(maps.Values(byName))
}

// readMarks sets mark and isLater, and returns etcd's revision. After an ordinary outage, it is the only request.
func (h *Healer) readMarks(ctx context.Context, all []*group) (revision int64, err error) {
	reads := make([]txn.Cond, len(all))
	for i, g := range all {
		reads[i].Then = []clientv3.Op{
			clientv3.OpGet(g.control(record.ControlLost)),
			clientv3.OpGet(g.control(record.ControlKind)),
		}
	}

	results, err := h.session.CommitEach(ctx, "reads of groups", reads)
	if err != nil {
		return 0, err
	}

	for i, result := range results {
		all[i].mark = result.Record(0)
		all[i].isLater = record.RefuseLater(result.Record(1)) != nil
		all[i].kindAt = result.Record(1).GetCreateRevision()
		revision = result.Revision
	}

	return revision, nil
}

// heal takes both steps, and reports whether it has put anything back. lostRevision is 0 without proof of a loss.
func (g *group) heal(ctx context.Context, lostRevision int64) (bool, error) {
	isProven := lostRevision > 0

	// If the new etcd has passed the old one's revision before this process returns, only the pauses show the loss.
	if g.isLater || (!isProven && g.mark == nil) {
		return false, nil
	}

	if isProven && g.recall != nil {
		if err := g.pause(ctx, g.recall(), lostRevision); err != nil {
			return false, err
		}
	}

	return g.putBack(ctx, isProven)
}

func (g *group) control(kind string, names ...string) string {
	return g.session.Keys.Control(g.name, kind, names...)
}
