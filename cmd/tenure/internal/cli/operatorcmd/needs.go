package operatorcmd

import (
	"slices"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// This file is which records a command reads. In a large group, one that names a few partitions skips the records of
// the others, unless its answer could depend on those.

// needs states which records a command needs. The zero value is the whole group.
type needs struct {
	// only is nil unless the command is about no other partitions than these. It may be empty.
	only []string

	// shows means that the command describes those partitions, which compares them with others.
	shows bool

	// member is a member that the command names, or "".
	member string

	// noCheckpoints means that the command needs no checkpoints, or reads them itself.
	noCheckpoints bool
}

// wholeGroup returns the needs of a command that looks at all partitions.
func wholeGroup() needs { return needs{} }

// noPartitions returns the needs of a command that looks at no partition.
func noPartitions() needs { return needs{only: []string{}} }

// namedOrAll returns the needs of a command that is about the named partitions, or about all if it names none.
func namedOrAll(named []string) needs {
	if len(named) == 0 {
		return wholeGroup()
	}

	return needs{only: named}
}

const (
	// maxOnly is the number of partitions above which the whole group is read. Each takes six requests.
	maxOnly = 32

	// witnesses is how many of the latest checkpoints are read to tell whether a partition is [inspect.Quiet].
	witnesses = 16
)

// watchNeeded returns a mirror with the records that the command needs.
func (s *groupScope) watchNeeded() (*admin.Mirror, error) {
	only, err := s.partitionsToRead()
	if err != nil {
		return nil, err
	}

	if only != nil {
		partial, err := admin.Watch(s.ctx, s.store, s.group, &admin.WatchOptions{Only: only})
		if err != nil {
			return nil, err
		}

		if s.canAnswerFrom(partial.Snapshot()) {
			return partial, nil
		}

		partial.Close()
	}

	return admin.Watch(s.ctx, s.store, s.group, &admin.WatchOptions{Checkpoints: !s.needs.noCheckpoints})
}

// partitionsToRead returns [admin.WatchOptions].Only, which is nil for all.
func (s *groupScope) partitionsToRead() ([]string, error) {
	only := s.needs.only
	if only == nil || len(only) > maxOnly {
		return nil, nil
	}

	if isLarge, err := admin.IsLarge(s.ctx, s.store, s.group); !isLarge {
		return nil, err
	}

	if !s.needs.shows {
		return only, nil
	}

	latest, err := admin.LatestCheckpoints(s.ctx, s.store, s.group, witnesses)

	return slices.Concat(only, latest), err
}

// canAnswerFrom reports whether the command does and says the same with a partial snapshot as with the whole group.
func (s *groupScope) canAnswerFrom(partial *groups.Snapshot) bool {
	// The group would be taken for a missing one.
	if partial.IsEmpty() {
		return false
	}

	// Whether any other name is a member that is away, or an SDK client, follows from all ownerships.
	if _, isPresent := partial.Members[s.needs.member]; s.needs.member != "" && !isPresent {
		return false
	}

	// So does why a partition is unowned, if SDK clients use the group. After an error, the next read reports it.
	if len(partial.Members) == 0 {
		if hasClients, err := s.store.HasOwnerships(s.ctx, s.group); hasClients || err != nil {
			return false
		}
	}

	for _, id := range s.needs.only {
		// The error for an unknown partition suggests similar ones.
		p, exists := s.viewOf(partial).Partition(id)
		if !exists || (s.needs.shows && !canShowFrom(partial, p)) {
			return false
		}
	}

	return true
}

// canShowFrom reports whether a partial snapshot with the latest checkpoints has all that is shown about a partition.
func canShowFrom(partial *groups.Snapshot, p inspect.Partition) bool {
	// Its load is a share of the group's.
	if partial.Checkpoints.Get(p.ID).State.Arrivals != nil && !partial.Controls.Has(p.ID, groups.Pause) {
		return false
	}

	switch p.Condition.State {
	case inspect.Paused, inspect.Slow:
		return true
	case "", inspect.Quiet:
		// It is quiet compared with the latest checkpoint of any owner. If an operator or former owners have written
		// all of the witnesses, we lack that one.
		return partial.Checkpoints.Len() < witnesses || slices.ContainsFunc(partial.Only[1:], func(id string) bool {
			_, isByOwner := partial.CheckpointByOwner(id)
			return isByOwner
		})
	}

	// The advice for the other states depends on the group, such as on whether all partitions of a member fail.
	return false
}
