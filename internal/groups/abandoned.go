package groups

import (
	"context"
	"errors"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
)

// A partition that no member lists has either been dropped or abandoned. It is dropped if the source of a running
// member has stopped listing it, see [DroppedByAny]. Otherwise its last member has gone, as when all members of a zone
// die, or a release lists too little. Both kinds leave the group's list, but the planner remembers the abandoned ones,
// until a member lists them again or an operator accepts their loss.
//
// A partition whose checkpoint is imported before any member lists it needs the same care, and so is abandoned too.
//
// Simpler rules fail:
//
//   - If abandoned partitions stayed in the list, each member's record would have to name them, and each deliberate
//     change would page.
//   - The planner cannot infer a drop from when a member begins to lack a partition. A slow source delays that too, and
//     a new planner knows no history.
//   - A warning for a group that has shrunk would miss a release that lists other partitions, and would fire for a list
//     that shrinks every night.
//   - If they were forgotten after some time, operators would be advised to delete the checkpoints of a zone that is
//     still down.

// ControlAbandoned is the kind of [Controls].Abandoned. Its head has no names, and a page has its number.
const ControlAbandoned = "abandoned"

// maxAbandoned limits the record of a group whose list changes with each run, and whose operator ignores the warning.
const maxAbandoned = 100_000

// Abandoned is the partitions of a group that have lost their last member. The zero value has none.
type Abandoned struct {
	// Partitions are in byte order, and are never modified in place.
	Partitions []string

	// Counted is how many of them count toward a warning. If a list keeps changing, each deploy abandons the few
	// partitions that have left the source since the old members' last calls. The planner excuses those, so that they do
	// not add up.
	Counted int

	// WereMany means that there has been a warning, so none are excused until some return or are accepted.
	WereMany bool
}

// AreMany reports whether the counted partitions are a quarter or more of a group that has this many others.
func (a Abandoned) AreMany(others int) bool { return a.Counted > 0 && 4*a.Counted >= a.Counted+others }

// With returns a with further partitions, which count. They must be in byte order.
func (a Abandoned) With(ids []string) Abandoned {
	added := slices.DeleteFunc(slices.Clone(ids), a.Has)
	if len(added) == 0 {
		return a
	}

	// If there is no room for all, earlier ones are forgotten. Otherwise a full record would never warn again.
	added = added[:min(len(added), maxAbandoned)]
	earlier := a.Partitions[:min(len(a.Partitions), maxAbandoned-len(added))]

	all := slices.Concat(earlier, added)
	slices.Sort(all)

	return Abandoned{Partitions: all, Counted: min(a.Counted+len(added), len(all)), WereMany: a.WereMany}
}

// Without returns a without some partitions, which must be in byte order.
func (a Abandoned) Without(ids []string) Abandoned {
	left := Without(a.Partitions, ids)
	if len(left) == len(a.Partitions) {
		return a
	}

	return Abandoned{Partitions: left, Counted: max(0, a.Counted-(len(a.Partitions)-len(left)))}
}

// Has reports whether a partition is among them.
func (a Abandoned) Has(id string) bool {
	_, found := slices.BinarySearch(a.Partitions, id)
	return found
}

// Equal reports whether all fields are equal.
func (a Abandoned) Equal(other Abandoned) bool {
	return a.Counted == other.Counted && a.WereMany == other.WereMany && slices.Equal(a.Partitions, other.Partitions)
}

// Abandoned returns all abandoned partitions of the group: those of the planner's record that have not returned, and
// those that are still in the list, because their member may be restarting. A partition that an operator has paused
// needs no member, and is not among the latter.
func (s *Snapshot) Abandoned() Abandoned {
	// No member has run since an import, and none ever will if the group is for SDK clients.
	hasList := s.ListWritten > 0 || s.Controls.Partitions != nil
	if !hasList && s.Controls.Abandoned.Counted == 0 {
		return Abandoned{}
	}

	dropped := DroppedByAny(s.Members)

	inList := slices.DeleteFunc(LackedByAll(s.Members), func(id string) bool {
		_, isListed := slices.BinarySearch(s.Controls.Partitions, id)
		return !isListed || dropped[id] || s.Controls.Has(id, Pause) || s.Ownerships.Get(id).OwnerID != ""
	})

	return s.Controls.Abandoned.Without(s.Controls.Partitions).With(inList)
}

// KnowsRemovals reports whether the snapshot can tell removed and abandoned partitions from others. It cannot
// without its whole list, or if the record of abandoned partitions is corrupt.
func (s *Snapshot) KnowsRemovals() bool {
	for key := range s.Corrupt {
		if strings.HasSuffix(key, "/control/"+ControlAbandoned) {
			return false
		}
	}

	return !s.LacksList()
}

// LacksList reports whether the group's list is partial or corrupt, or is missing although a member has written one.
func (s *Snapshot) LacksList() bool {
	// Members whose sources have never listed a partition write no list.
	hasHadPartitions := s.Ownerships.Len()+s.Checkpoints.Len() > 0
	isExpected := s.ListWritten != 0 || (len(s.Members) > 0 && hasHadPartitions)

	return s.Controls.Partitions == nil && isExpected
}

// abandonedHead is the head of the record of abandoned partitions, which is a paged set.
type abandonedHead struct {
	Partitions []string `json:"partitions"`
	Pages      int      `json:"pages,omitzero"`
	Counted    int      `json:"counted"`
	WereMany   bool     `json:"were_many,omitzero"`
}

func decodeAbandonedHead(value []byte) (abandonedHead, error) {
	if err := record.CheckFormat(value); err != nil {
		return abandonedHead{}, err
	}

	head, err := record.DecodeWith[abandonedHead]("partitions", value)
	if err != nil {
		return abandonedHead{}, err
	}

	if slices.Contains(head.Partitions, "") {
		return abandonedHead{}, &tenure.RecordError{Field: "partitions", Err: errors.New("an id is empty")}
	}

	slices.Sort(head.Partitions)
	head.Partitions = slices.Compact(head.Partitions)

	return head, nil
}

// storedAbandoned is the record at one revision. The zero value means that the group has none.
type storedAbandoned struct {
	abandoned Abandoned
	set       paged.Set
	revision  int64 // the head's ModRevision
}

// decodeAbandoned decodes the head and the pages. The error is a [*tenure.RecordError] for the head.
func decodeAbandoned(records *paged.Records) (storedAbandoned, error) {
	if records.Head == nil {
		return storedAbandoned{}, nil
	}

	head, err := decodeAbandonedHead(records.Head.Value)
	if err != nil {
		return storedAbandoned{}, record.Corrupt(records.Head, err)
	}

	set, err := records.Set(paged.Page{Partitions: head.Partitions}, head.Pages)
	if err != nil {
		return storedAbandoned{}, record.Corrupt(records.Head, err)
	}

	// If a change has stopped between two transactions, the head counts partitions that are on no page yet.
	ids := set.Union().Partitions
	abandoned := Abandoned{Partitions: ids, Counted: min(max(head.Counted, 0), len(ids)), WereMany: head.WereMany}

	return storedAbandoned{abandoned: abandoned, set: set, revision: records.Head.ModRevision}, nil
}

// changeAbandoned replaces the record. For its results, see changeSet.
func (s *Store) changeAbandoned(
	ctx context.Context, group tenure.Group, from storedAbandoned, to Abandoned, size paged.Size,
	conditions ...clientv3.Cmp,
) (isComplete bool, _ error) {
	return s.changeSet(ctx, setChange{
		key:        s.Session.Keys.Control(group, ControlAbandoned),
		from:       from.set,
		revision:   from.revision,
		to:         to.Partitions,
		size:       size,
		conditions: conditions,
		encodeHead: func(after paged.Set, _ bool) []byte {
			return record.Encode(abandonedHead{
				Partitions: append([]string{}, after.Head.Partitions...), Pages: len(after.Pages),
				Counted: to.Counted, WereMany: to.WereMany,
			})
		},
	})
}

// SetAbandoned replaces the record of abandoned partitions. It returns false if that is corrupt, if it or the list has
// changed since the view, or if the plan changes meanwhile. The view must come from [Reader.Read].
//
// Errors: those of [Planner.Prune].
func (p *Planner) SetAbandoned(ctx context.Context, view *Reader, next Abandoned) (isComplete bool, _ error) {
	if _, isCorrupt := view.Corrupt[view.sets.abandonedKey]; isCorrupt {
		return false, nil
	}

	// Suppose that an operator has just accepted the loss of a partition, by removing it from the list. If we recorded it
	// now, the warning would be back.
	isSameList := txn.Unchanged(view.sets.listKey, view.list.revision)

	return p.store.changeAbandoned(ctx, p.group, view.abandoned, next, p.PageSize, isSameList, p.isSamePlan())
}

// ForgetAbandoned removes partitions from the record of abandoned ones. It writes nothing if that has none of them.
//
// Errors: [tenure.ErrCorruptRecord]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) ForgetAbandoned(ctx context.Context, group tenure.Group, ids []string) error {
	ids = slices.Sorted(slices.Values(ids))
	return s.editAbandoned(ctx, group, func(a Abandoned) Abandoned { return a.Without(ids) })
}

// AwaitMembers adds partitions that no member has listed yet to the record of abandoned ones. They do not count toward
// a warning. It returns those for which the record has no room.
//
// Errors: those of [Store.ForgetAbandoned].
func (s *Store) AwaitMembers(ctx context.Context, group tenure.Group, ids []string) (omitted []string, err error) {
	if len(ids) == 0 {
		return nil, nil
	}

	ids = slices.Sorted(slices.Values(ids))
	err = s.editAbandoned(ctx, group, func(a Abandoned) Abandoned {
		added := Without(ids, a.Partitions)
		room := min(len(added), max(0, maxAbandoned-len(a.Partitions)))
		omitted = added[room:]

		next := a.With(added[:room])
		next.Counted = a.Counted

		return next
	})

	return omitted, err
}

// editAbandoned applies an edit to the record of abandoned partitions, and again if the record changes meanwhile.
func (s *Store) editAbandoned(ctx context.Context, group tenure.Group, edit func(Abandoned) Abandoned) error {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	reader := paged.NewReader(s.Session, s.Session.Keys.Control(group, ControlAbandoned))

	for pause := txn.NewBackoff(); ; {
		if _, err := reader.Read(ctx); err != nil {
			return err
		}

		stored, err := decodeAbandoned(&reader.Records)
		if err != nil {
			return err
		}

		next := edit(stored.abandoned)
		if next.Equal(stored.abandoned) {
			return nil
		}

		if isComplete, err := s.changeAbandoned(ctx, group, stored, next, paged.DefaultSize); isComplete || err != nil {
			return err
		}

		if pause.Wait(ctx) != nil {
			return context.Cause(ctx)
		}
	}
}
