package operatorcmd

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is "tenure checkpoint delete --removed". A group may have millions of departed partitions, so the command
// follows the group without its checkpoints, and reads those one page at a time.

// deleteDeparted deletes the checkpoints of the partitions that have left the group.
func (s *groupScope) deleteDeparted(f rewriteFlags) error {
	total, err := s.surveyDeparted()
	if err != nil {
		return err
	}

	if total == 0 {
		return s.rewrite(deletion(f, s.mirror.Snapshot(), nil))
	}

	deleted := &progress{app: s.App, what: "checkpoints deleted", total: total}
	hasTable := false

	err = s.eachPage("not all were deleted", func(page *groups.Snapshot) error {
		r := deletion(f, page, inspect.Departed(page))

		switch {
		case len(r.targets) == 0:
			return nil
		case f.dryRun:
			r.continuesTable = hasTable
			hasTable = true

			return s.rewrite(r)
		}

		return s.deletePage(r, deleted)
	})

	switch {
	case f.dryRun:
	case err != nil:
		deleted.noteStopped(s.ctx)
	default:
		s.noteApplied(s.mirror.Snapshot(), 0, deleted.done, 0)
	}

	return err
}

// deletePage prints the checkpoints of a page's departed partitions, and then deletes them.
func (s *groupScope) deletePage(r rewrite, deleted *progress) error {
	p := r.plan()
	if err := r.refusalOf(p); err != nil {
		return err
	}

	ids := lists.Map(p.with(actionDelete), func(c change) string { return c.partition })
	if err := cmp.Or(s.printRecords(r.since, ids), s.noteCorrupt(r.since, ids)); err != nil {
		if deleted.done > 0 {
			return err
		}

		return fmt.Errorf("nothing was changed: %w", err)
	}

	// An import of their lines would move these partitions back, once they have continued.
	spared, err := s.store.DeleteDeparted(s.ctx, r.since, ids, deleted.add)
	if len(spared) > 0 {
		s.Notef("--removed spares partitions that were listed, abandoned, paused or pinned meanwhile: %s. "+
			"Omit their lines from an undo.", strings.Join(lists.Map(spared, strconv.Quote), " "))
	}

	return explainRewrite(err, false)
}

// surveyDeparted counts the departed partitions, and names the abandoned ones that have checkpoints. It reads all pages
// before any is deleted, because the last one may show that a later version writes the group.
func (s *groupScope) surveyDeparted() (total int, _ error) {
	var spared []string

	err := s.eachPage("nothing was changed", func(page *groups.Snapshot) error {
		total += len(inspect.Departed(page))
		spared = append(spared, lists.Filter(page.Abandoned().Partitions, page.Checkpoints.Has)...)

		return nil
	})
	if err != nil {
		return 0, err
	}

	if len(spared) > 0 {
		s.Notef("--removed spares the abandoned partitions: %s. \"tenure doctor\" shows what to do.",
			inspect.Some(spared, 8))
	}

	return total, nil
}

// eachPage calls do with snapshots that each have a page of the group's checkpoints. Their other records are the
// mirror's latest. For outcome, see [unknownRemovals].
func (s *groupScope) eachPage(outcome string, do func(page *groups.Snapshot) error) error {
	keys := s.store.Session.Keys

	return s.store.Scan(s.ctx, keys.Key(s.group, record.KindCheckpoint, ""), func(kvs []*mvccpb.KeyValue) error {
		page := s.mirror.Snapshot().WithCheckpoints(keys, kvs)
		if err := cmp.Or(s.mirror.Err(), page.LaterFormat); err != nil {
			return err
		}

		if !page.KnowsRemovals() {
			return unknownRemovals(outcome)
		}

		return do(page)
	})
}
