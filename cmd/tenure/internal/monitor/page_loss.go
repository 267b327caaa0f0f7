package monitor

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// This file is the notice above the list of groups, after etcd has lost its data.

const (
	// lossShown is how long the notice reports a loss if no group is LOST. A fleet heals within seconds, perhaps at
	// night, but an operator still has to create etcd's users again.
	lossShown = 24 * time.Hour

	// maxNoticedGroups limits the groups that a part of the notice names.
	maxNoticedGroups = 8
)

// lossNotice reports a loss of etcd's data once, for all groups.
type lossNotice struct {
	NoticedAt time.Time    `json:"noticed_at,omitzero"`
	IsProblem bool         `json:"is_problem,omitempty"` // a group is still LOST
	Parts     []noticePart `json:"parts"`
}

// noticePart is the groups that are in the same state, and what to do for them.
type noticePart struct {
	Title  string          `json:"title"`
	Groups []namedGroup    `json:"groups,omitempty"`
	More   int             `json:"more,omitempty"` // groups that are not named
	Do     []advice.Advice `json:"do"`
}

type namedGroup struct {
	Group string `json:"group"` // percent-encoded
	Name  string `json:"name"`
}

// lossOutcomes is what has become of the groups after a loss.
type lossOutcomes struct {
	lost      []namedGroup // they lack positions
	healed    []namedGroup
	continued []namedGroup // they have checkpoints, but no process has put those back

	hasPauses bool      // the loss has left partitions paused
	restores  int64     // the highest [inspect.Group].RestoresNeeded
	noticedAt time.Time // zero if unknown
}

// add adds a group, which need not have lost anything.
func (o *lossOutcomes) add(v *inspect.View) {
	group := namedGroup{Group: v.Summary.Group, Name: v.Summary.Name}
	mark := v.Snapshot.Controls.Loss
	wasSeen := !v.SeenLoss.At.IsZero()

	// A process that has left a provisional mark knew of no checkpoint. If we did, it has not put that back.
	isHealed := mark != nil && (!mark.Provisional || !wasSeen)

	switch {
	case v.Summary.Lost > 0:
		o.lost = append(o.lost, group)
		o.hasPauses = o.hasPauses || len(inspect.LostPartitions(v.Snapshot)) > 0
	case isHealed:
		o.healed = append(o.healed, group)
	case wasSeen:
		o.continued = append(o.continued, group)
	}

	o.restores = max(o.restores, v.Summary.RestoresNeeded)

	// A monitor that has started since the loss has only the marks.
	at := v.SeenLoss.At
	if !wasSeen && mark != nil {
		at = mark.NoticedAt
	}

	if at.After(o.noticedAt) {
		o.noticedAt = at
	}
}

// noticeOfLoss returns the notice for these groups, or nil if there is nothing to report.
func (g *Groups) noticeOfLoss(all []*inspect.View, now time.Time) *lossNotice {
	var o lossOutcomes
	for _, v := range all {
		o.add(v)
	}

	if len(o.lost) == 0 && now.Sub(o.noticedAt) >= lossShown {
		return nil
	}

	notice := &lossNotice{NoticedAt: o.noticedAt, IsProblem: len(o.lost) > 0}
	add := func(groups []namedGroup, one, many string, do ...advice.Advice) {
		if len(groups) == 0 {
			return
		}

		slices.SortFunc(groups, func(a, b namedGroup) int { return inspect.Natural(a.Name, b.Name) })
		named := groups[:min(len(groups), maxNoticedGroups)]

		notice.Parts = append(notice.Parts, noticePart{
			Title: screen.Count(len(groups), one, many), Groups: named, More: len(groups) - len(named),
			Do: g.completeSteps(do),
		})
	}

	recovery := []advice.Advice{inspect.ImportLost("GROUP")}
	if o.hasPauses {
		recovery = append(recovery, inspect.ResumeLost("GROUP"))
	}

	add(o.lost, "group is LOST", "groups are LOST", recovery...)
	add(o.continued, "group has checkpoints that no process has put back",
		"groups have checkpoints that no process has put back",
		advice.Text("Unless you have imported or restored them, events are repeated or skipped. The monitor's log has the "+
			"earlier positions: see docs/runbooks/etcd-lost.md."))
	add(o.healed, "group has healed", "groups have healed",
		advice.Text("Do not restore an old backup. Only paused and departed partitions need an import with --lost."))

	if o.restores > 0 {
		notice.Parts = append(notice.Parts, noticePart{
			Title: "Fencing tokens have gone back", Do: []advice.Advice{inspect.RaiseTokens(o.restores)},
		})
	}

	notice.Parts = append(notice.Parts, noticePart{
		Title: "etcd's users may be gone too",
		Do:    inspect.Say("Check that authentication is on, and keep the backups from before the loss."),
	})

	return notice
}
