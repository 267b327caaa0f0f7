package admin

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// ListGroups returns a snapshot of each group under the store's prefix, including checkpoints and sorted by name. They
// are all of one revision, and do not follow changes, see [Watch].
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied]. Keys that belong to no group are ignored.
func ListGroups(ctx context.Context, s *groups.Store) ([]*groups.Snapshot, error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()

	m := newMirror(s.Session.Keys)
	if _, err := m.list(ctx, s); err != nil {
		return nil, err
	}

	all := make([]*groups.Snapshot, 0, len(m.all))
	for _, r := range m.all {
		if s := r.snapshot(); !s.Foreign {
			all = append(all, s)
		}
	}

	slices.SortFunc(all, func(a, b *groups.Snapshot) int { return strings.Compare(a.Group.String(), b.Group.String()) })
	return all, nil
}

// Checkpoints change constantly, so WatchGroups waits between two reports: for reportInterval, or longer if reports are
// slow.
const (
	reportInterval = 100 * time.Millisecond
	reportPause    = 9 // times the duration of a report
)

// WatchGroups calls changed with snapshots of all groups under the store's prefix, even if there are none. After that
// it calls changed with the groups that have changed, at most ten times per second. A deleted group is reported one
// last time, without records. The snapshots include checkpoints, and may be [groups.Snapshot].Foreign. WatchGroups
// returns when ctx is canceled or the store is closed.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func WatchGroups(ctx context.Context, s *groups.Store, changed func([]*groups.Snapshot)) error {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	m := newMirror(s.Session.Keys)
	if err := follow(ctx, s, m); err != nil {
		return err
	}

	defer m.Close()

	m.Recall(ctx, s)

	for {
		began := time.Now()
		next := m.nextChange()
		changed(m.unreported())

		select {
		case <-time.After(max(reportInterval, reportPause*time.Since(began))):
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		select {
		case <-next:
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		if err := m.Err(); err != nil {
			return err
		}
	}
}

// unreported returns the groups that have changed since they were last returned. It forgets a deleted group after that.
func (m *Mirror) unreported() (changed []*groups.Snapshot) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for group, r := range m.all {
		// Only a listing that is under way has had this group so far.
		if r.revision == 0 {
			continue
		}

		if !r.reported {
			changed = append(changed, r.snapshot())
			r.reported = true
		}

		// The rest of a listing may bring the group's keys, or delete the last ones.
		if r.tracker.IsEmpty() && !m.isListing {
			delete(m.all, group)
		}
	}

	return changed
}
