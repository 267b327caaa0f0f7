package admin

import (
	"context"
	"errors"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is which keys a mirror has, and how it lists them.

// keyRange is the keys from one up to another, which is excluded.
type keyRange struct{ from, to string }

func prefixRange(prefix string) keyRange {
	return keyRange{from: prefix, to: clientv3.GetPrefixRangeEnd(prefix)}
}

func (r keyRange) has(key string) bool { return r.from <= key && key < r.to }

// rangesFor returns the keys of a group in order, without the records that belong to other partitions than these.
func rangesFor(keys record.Keys, group tenure.Group, partitions []string) (ranges []keyRange) {
	prefixes := []string{
		keys.Key(group, record.KindCheckpoint, ""),
		keys.Control(group, record.ControlAttempts, ""),
		keys.Control(group, record.ControlFinished, ""),
		keys.Control(group, record.ControlPause, ""),
		keys.Key(group, record.KindOwnership, ""),
		keys.Key(group, record.KindFailure, ""),
	}

	// The key of a control ends with the same escaped name as that of a checkpoint.
	names := make([]string, len(partitions))
	for i, id := range partitions {
		names[i] = strings.TrimPrefix(keys.Key(group, record.KindCheckpoint, id), prefixes[0])
	}

	slices.Sort(names)
	names = slices.Compact(names)

	from := keys.Group(group)
	for _, prefix := range prefixes {
		ranges = append(ranges, keyRange{from: from, to: prefix})
		for _, name := range names {
			ranges = append(ranges, keyRange{from: prefix + name, to: prefix + name + "\x00"})
		}

		from = clientv3.GetPrefixRangeEnd(prefix)
	}

	// Snapshots omit skipped events, which sort last.
	return append(ranges, keyRange{from: from, to: keys.Key(group, record.KindSkipped, "")})
}

// list replaces the mirror's contents with a listing, and returns its revision. Until it has succeeded, the mirror
// shows its earlier snapshots.
func (m *Mirror) list(ctx context.Context, s *groups.Store) (revision int64, err error) {
	const maxPageSize = 1 << 30

	for size := int64(session.PageSize); ; size = min(4*size, maxPageSize) {
		m.beginListing()

		revision = 0
		for _, r := range m.ranges {
			pages := session.Pages{From: r.from, To: r.to, Revision: revision, Size: size}
			if revision, err = s.Session.ListPages(ctx, pages, m.addPage); err != nil {
				break
			}
		}

		// etcd was compacted or restored since the first page. That may happen to each attempt, so the next has fewer pages.
		if errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrFutureRev) {
			continue
		}

		if err == nil {
			m.endListing(revision)
		}

		return revision, err
	}
}

func (m *Mirror) beginListing() {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, r := range m.all {
		// Readers get this snapshot until the listing ends.
		if !m.isListing {
			r.snapshot()
		}

		r.tracker.BeginListing()
	}

	m.isListing = true
}

func (m *Mirror) addPage(kvs []*mvccpb.KeyValue) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Parsing each key for its group would take a tenth of the time of a listing.
	var r *records
	var prefix string

	for _, kv := range kvs {
		if r == nil || len(kv.Key) < len(prefix) || string(kv.Key[:len(prefix)]) != prefix {
			group, isInGroup := m.keys.GroupOf(string(kv.Key))
			if !isInGroup {
				continue
			}

			r = m.recordsOf(group)
			prefix = m.keys.Group(group)
		}

		r.tracker.Put(kv)
	}

	return nil
}

func (m *Mirror) endListing(revision int64) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for group, r := range m.all {
		r.tracker.EndListing()

		// A group that was deleted stays, without records, unless only an interrupted listing has had it.
		if r.revision == 0 && r.tracker.IsEmpty() && group != m.group {
			delete(m.all, group)
		}

		r.advance(revision)
	}

	m.isListing = false
	m.publish()
}
