package monitor

import (
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file is the page of one group, except for its tables and its chart.

const (
	// maxFindings limits the findings on a page, and maxFindingWidth the text of each.
	maxFindings     = 10
	maxFindingWidth = 1000
)

// groupContent is what the page of a group shows.
type groupContent struct {
	Summary          groupRow  `json:"summary"`
	Rate             float64   `json:"rate"` // events per second; -1 if unknown
	OldestCheckpoint time.Time `json:"oldest_checkpoint,omitzero"`
	BehindSeconds    *int64    `json:"behind_seconds,omitempty"` // of the partition that is furthest behind

	// The group's own limit, if it has one.
	StuckAfterSeconds int64 `json:"stuck_after_seconds,omitempty"`
	NeverStuck        bool  `json:"never_stuck,omitempty"`

	Findings []pageFinding   `json:"findings"`
	Changes  []inspect.Entry `json:"changes"`
	Chart    []chartLine     `json:"chart"`
	Outages  []outage        `json:"outages"`

	// Total is the number of partitions that the chart could have. Unlike the summary, it counts those that have left.
	Total int `json:"total"`

	// These depend on the query.
	Members    rows[memberRow]    `json:"members"`
	Partitions rows[partitionRow] `json:"partitions"`
	Partition  *partitionDetails  `json:"partition,omitempty"` // nil if the query names none that exists
	Owners     map[string]owner   `json:"owners"`              // all that the other fields mention, by ID
}

// owner is how a page shows an owner.
type owner struct {
	Name  string `json:"name"`
	Color int    `json:"color"`
}

type pageFinding struct {
	inspect.Finding

	Partitions []ownedPartition `json:"partitions,omitempty"`
}

type ownedPartition struct {
	Partition string `json:"partition"`
	OwnerID   string `json:"owner_id,omitempty"`
}

// groupLook is a group at one moment.
type groupLook struct {
	inspect.Live

	at            time.Time
	completeSteps func([]advice.Advice) []advice.Advice

	common     groupContent // without what depends on the query
	colors     map[string]int
	members    *table[inspect.MemberView]
	partitions *table[inspect.Partition]
}

// lookAtGroup returns [look].contentFor of a group.
func (p *Page) lookAtGroup(group tenure.Group, at time.Time) func(query) content {
	g := &groupLook{at: at, completeSteps: p.Groups.completeSteps}
	lags := p.Hubs.lagsOf(group)

	p.Groups.withHistory(group, func(h *inspect.History) {
		g.Live = h.Live(lags, at)
		g.members = memberTable(g.Members)
		g.partitions = g.partitionTable()
		g.common.Chart = g.chart(h)
		g.colors = h.Colors(g.coloredOwners())
	})

	// It has just been deleted.
	if g.View == nil {
		return func(q query) content { return p.elsewhere(q, group) }
	}

	g.common.Outages = p.Pulse.recentOutages()
	g.addSummary()
	g.addFindings()

	return g.contentFor
}

func (g *groupLook) addSummary() {
	c := &g.common
	c.Summary = groupRowOf(g.Summary)
	c.Rate = g.Rate
	c.Total = g.Len()

	c.Changes = g.Changes
	for i := range c.Changes {
		c.Changes[i].Text = screen.Cut(c.Changes[i].Text, 2*maxCellWidth)
	}

	if limit := g.Snapshot.Controls.StuckAfter; limit == groups.NeverStuck {
		c.NeverStuck = true
	} else {
		c.StuckAfterSeconds = int64(limit / time.Second)
	}

	for p := range g.Active() {
		if at := p.WrittenAt(); !at.IsZero() && (c.OldestCheckpoint.IsZero() || at.Before(c.OldestCheckpoint)) {
			c.OldestCheckpoint = at
		}

		if p.LagSeconds != nil && (c.BehindSeconds == nil || *p.LagSeconds > *c.BehindSeconds) {
			c.BehindSeconds = p.LagSeconds
		}
	}
}

// addFindings adds the findings that need attention, and then those about pauses.
func (g *groupLook) addFindings() {
	found := lists.Filter(g.Found, func(f inspect.Finding) bool { return f.NeedsAttention() || f.IsPause })

	if omitted := len(found) - maxFindings; omitted > 0 {
		found = append(found[:maxFindings], inspect.Finding{
			Severity: inspect.Note, About: g.Summary.Group,
			What: fmt.Sprintf("there are %s findings in all", screen.Number(len(found))),
			Do:   []advice.Advice{advice.Run("To see them:", "tenure group show", g.Summary.Name)},
		})
	}

	withOwner := func(id string) ownedPartition {
		return ownedPartition{Partition: id, OwnerID: g.Snapshot.Ownerships.Get(id).OwnerID}
	}

	for _, f := range found {
		f.What = screen.Cut(f.What, maxFindingWidth)
		f.Do = g.completeSteps(f.Do)
		g.common.Findings = append(g.common.Findings, pageFinding{Finding: f, Partitions: lists.Map(f.Partitions, withOwner)})
	}
}

// coloredOwners returns the members and the owners in the chart.
func (g *groupLook) coloredOwners() []string {
	ids := lists.Map(g.Members, func(m inspect.MemberView) string { return m.OwnerID })
	return slices.Concat(ids, ownersIn(g.common.Chart))
}

func (g *groupLook) contentFor(q query) content {
	c := g.common
	c.Members = selectRows(g.members, selection{order: q.memberOrder}, memberRowOf)
	c.Partitions = selectRows(g.partitions, q.table, g.partitionRowOf)

	mentioned := slices.Concat(
		[]string{g.Summary.Planner},
		ownersIn(c.Chart),
		lists.Map(c.Members.Rows, func(m memberRow) string { return m.OwnerID }),
		lists.Map(c.Partitions.Rows, func(p partitionRow) string { return p.OwnerID }),
	)

	for _, f := range c.Findings {
		mentioned = append(mentioned, lists.Map(f.Partitions, func(p ownedPartition) string { return p.OwnerID })...)
	}

	if p, exists := g.Partition(q.partition); exists {
		c.Partition = g.detailsOf(p)
		mentioned = append(mentioned, p.OwnerID)
	}

	names := g.Names.With(mentioned...)
	c.Owners = make(map[string]owner)
	for _, id := range mentioned {
		c.Owners[id] = owner{Name: names.Of(id), Color: g.colors[id]}
	}

	delete(c.Owners, "")

	return content{Group: &c}
}
