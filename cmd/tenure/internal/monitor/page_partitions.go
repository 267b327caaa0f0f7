package monitor

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// This file is the partitions on the page of a group: their table, their chart, and the one that is open.

type partitionRow struct {
	Partition  string    `json:"partition"`
	OwnerID    string    `json:"owner_id,omitempty"`
	Since      time.Time `json:"since,omitzero"`
	WrittenAt  time.Time `json:"written_at,omitzero"` // of its checkpoint
	Rate       float64   `json:"rate"`
	Load       *float64  `json:"load,omitempty"`
	LagSeconds *int64    `json:"lag_seconds,omitempty"`
	Lag        *int64    `json:"lag,omitempty"`
	State      string    `json:"state,omitempty"`
	Why        string    `json:"why,omitempty"`
	IsProblem  bool      `json:"is_problem,omitempty"`
}

func (g *groupLook) partitionRowOf(p inspect.Partition) partitionRow {
	return partitionRow{
		Partition:  p.ID,
		OwnerID:    p.OwnerID,
		Since:      p.Since.Truncate(time.Second),
		WrittenAt:  p.WrittenAt().Truncate(time.Second),
		Rate:       p.Rate,
		Load:       shareOf(p.Load),
		LagSeconds: p.LagSeconds,
		Lag:        p.Lag,
		State:      g.StateOf(p, g.Names),
		Why:        g.whyOf(p),
		IsProblem:  g.rankOf(p) <= rankNeedsAttention,
	}
}

func (g *groupLook) whyOf(p inspect.Partition) string {
	return screen.Cut(g.Why(p, g.Names, g.at), maxCellWidth)
}

func (g *groupLook) rankOf(p inspect.Partition) rank {
	switch {
	case p.IsBroken():
		return rankBroken
	case p.NeedsAttention:
		return rankNeedsAttention
	case p.IsPaused():
		return rankPaused
	case p.OwnerID != "" && g.HasWarning(p):
		return rankWarning
	case p.OwnerID != "":
		return rankRunning
	case p.Condition.HasEnded():
		return rankEnded
	}

	return rankIdle
}

func (g *groupLook) partitionTable() *table[inspect.Partition] {
	var folder inspect.Folder

	// All rows of an owner share its texts.
	owners := make(map[string]inspect.Searchable)
	for _, m := range g.Members {
		owners[m.OwnerID] = inspect.Searchable{Owner: folder.Fold(g.Names.Of(m.OwnerID)), Alias: folder.Fold(m.OwnerID)}
	}

	values := inspect.PartitionValues(g.at)

	return &table[inspect.Partition]{
		length: g.Len(),
		at:     g.At,
		columns: map[string]func(inspect.Partition) sortKey{
			"":           func(p inspect.Partition) sortKey { return byNumber(int(g.rankOf(p))) },
			"partition":  func(p inspect.Partition) sortKey { return byText(p.ID) },
			"owner":      func(p inspect.Partition) sortKey { return byText(g.Names.Of(p.OwnerID)) },
			"since":      byValueOf(values["SINCE"]),
			"rate":       byValueOf(values["RATE"]),
			"lag":        byValueOf(values["LAG"]),
			"behind":     byValueOf(values["BEHIND"]),
			"load":       byValueOf(values["LOAD"]),
			"checkpoint": byValueOf(values["AGE"]),
			"state":      func(p inspect.Partition) sortKey { return byText(g.StateOf(p, g.Names)) },
			"why":        func(p inspect.Partition) sortKey { return byText(g.whyOf(p)) },
		},
		search: func(p inspect.Partition) inspect.Searchable {
			row := owners[p.OwnerID]
			row.Name = folder.Fold(p.ID)
			row.Member = g.MemberOf(p.ID)
			row.State = folder.Fold(g.StateOf(p, g.Names))
			row.Details = folder.Fold(g.whyOf(p))

			// A tile links to a state, so this must agree with the counts of [inspect.Group].
			switch {
			case p.Condition.IsUnlisted():
				row.Details += " " + row.State
				row.State = p.Condition.State
			case p.IsPaused():
				row.State += " " + inspect.Paused
			}

			return row
		},
	}
}

func shareOf(load *inspect.Load) *float64 {
	if load == nil {
		return nil
	}

	return &load.Share
}

// partitionDetails is the partition that is open.
type partitionDetails struct {
	inspect.Partition

	WhyClaimed string          `json:"why_claimed,omitempty"`
	Next       []advice.Advice `json:"next,omitempty"` // what to do

	// ShowError takes the place of an error that the page may not show.
	ShowError []advice.Advice `json:"show_error,omitempty"`
}

func (g *groupLook) detailsOf(p inspect.Partition) *partitionDetails {
	d := &partitionDetails{Partition: p, WhyClaimed: p.WhyClaimed()}

	// The first finding may have no advice, as for a partition that is also busy.
	for _, f := range g.Of(p, g.at) {
		if len(d.Next) == 0 {
			d.Next = g.completeSteps(f.Do)
		}
	}

	if state := p.Condition.State; state == inspect.Failing || state == inspect.Failed {
		d.ShowError = g.completeSteps([]advice.Advice{inspect.ShowError(g.Summary.Name, p.ID)})
	}

	return d
}

// The chart has at most maxSpans, and each line only its latest maxSpansPerLine.
const (
	maxSpans        = 700
	maxSpansPerLine = 50
)

// chartLine is the recent past of a partition.
type chartLine struct {
	Partition string         `json:"partition"`
	Spans     []inspect.Span `json:"spans"`
}

// chart returns the lines of the partitions that the table has first by default. If those are all, they are sorted by
// name, so that each keeps its line.
func (g *groupLook) chart(h *inspect.History) (lines []chartLine) {
	indexes := g.partitions.sorted("")
	ids := lists.Map(indexes[:min(len(indexes), pageSize)], func(i int) string { return g.At(i).ID })
	spans := h.Spans(ids)

	// With shorter lines instead of fewer, a rolling restart would push the crash before it out of the chart.
	room := maxSpans
	for _, id := range ids {
		latest := spans[id][max(0, len(spans[id])-maxSpansPerLine):]
		if room -= len(latest); room < 0 {
			break
		}

		lines = append(lines, chartLine{Partition: id, Spans: latest})
	}

	if len(lines) == len(indexes) {
		slices.SortFunc(lines, func(a, b chartLine) int { return inspect.Natural(a.Partition, b.Partition) })
	}

	return lines
}

func ownersIn(chart []chartLine) (ids []string) {
	for _, line := range chart {
		for _, span := range line.Spans {
			if span.OwnerID != "" {
				ids = append(ids, span.OwnerID)
			}
		}
	}

	return ids
}
