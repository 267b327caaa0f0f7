package monitor

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// This file is the page that lists all groups.

// rank is the default order of a table: what an operator should see first.
type rank int

const (
	rankBroken rank = iota
	rankNeedsAttention
	rankPaused
	rankWarning
	rankRunning
	rankIdle // perhaps on purpose
	rankEnded
)

// maxCellWidth is where a text in a table is cut. The details of a partition have all of it.
const maxCellWidth = 200

type groupRow struct {
	inspect.Group

	Name      string `json:"name"`
	Notes     string `json:"notes"`
	Stuck     int    `json:"stuck"`
	Expiring  int    `json:"expiring"`
	IsProblem bool   `json:"is_problem,omitempty"`

	rank rank
}

func groupRowOf(g inspect.Group) groupRow {
	// The revision changes with each checkpoint, and would change the etag even if the page looks the same.
	g.Revision = 0

	return groupRow{
		Group: g, Name: g.Name, Notes: g.Status(), Stuck: g.Stuck, Expiring: g.Expiring,
		IsProblem: rankOfGroup(g) <= rankNeedsAttention, rank: rankOfGroup(g),
	}
}

func rankOfGroup(g inspect.Group) rank {
	switch {
	case g.Lost+g.Stuck+g.Expiring+g.Failing+g.Failed+g.Corrupt > 0 || g.LaterFormat || g.Crashed:
		return rankBroken
	case g.Members+g.Clients == 0:
		return rankIdle
	case g.NeedsAttention:
		return rankNeedsAttention
	}

	return rankRunning
}

// lookAtAll returns [look].contentFor of the list of groups.
func (p *Page) lookAtAll(at time.Time) func(query) content {
	var all []groupRow
	for _, s := range p.Groups.snapshots() {
		if s.Foreign {
			continue
		}

		lags := p.Hubs.lagsOf(s.Group)
		p.Groups.withHistory(s.Group, func(h *inspect.History) { all = append(all, listedRowOf(h.Live(lags, at))) })
	}

	slices.SortFunc(all, func(a, b groupRow) int { return inspect.Natural(a.Name, b.Name) })

	var folder inspect.Folder
	groups := &table[groupRow]{
		length: len(all),
		at:     func(i int) groupRow { return all[i] },
		columns: map[string]func(groupRow) sortKey{
			"":        func(g groupRow) sortKey { return byNumber(int(g.rank)) },
			"group":   func(g groupRow) sortKey { return byText(g.Name) },
			"owned":   byOwnedShare,
			"members": func(g groupRow) sortKey { return byNumber(g.Members + g.Clients) },
			"lag":     func(g groupRow) sortKey { return byNumber(*cmp.Or(g.Lag, new(inspect.UnknownLag))) },
			"notes":   func(g groupRow) sortKey { return byText(g.Notes) },
		},

		// An alert names its group in the encoded form.
		search: func(g groupRow) inspect.Searchable {
			return inspect.Searchable{
				Name: folder.Fold(g.Name), State: folder.Fold(g.Notes), Alias: folder.Fold(g.Group.Group),
			}
		},
	}

	loss := p.Groups.noticeOfLoss(p.Groups.All(), at)

	return func(q query) content {
		return content{Loss: loss, Groups: new(selectRows(groups, q.table, func(g groupRow) groupRow { return g }))}
	}
}

// byOwnedShare returns the key of the column Owned, which is empty for a job.
func byOwnedShare(g groupRow) sortKey {
	if g.Job || g.LaterFormat {
		return sortKey{isEmpty: true}
	}

	return byNumber(float64(g.Owned) / float64(max(1, g.Partitions)))
}

// listedRowOf returns a group's row in the list.
func listedRowOf(live inspect.Live) groupRow {
	row := rowWithFinding(live)
	if row.rank == rankRunning && slices.ContainsFunc(live.Found, inspect.Finding.NeedsAttention) {
		row.rank = rankWarning
	}

	return row
}

// rowWithFinding returns a group's row. Its notes begin with the first finding, unless they already mention it.
func rowWithFinding(live inspect.Live) groupRow {
	first := slices.IndexFunc(live.Found, func(f inspect.Finding) bool { return f.NeedsAttention() && !f.IsLoss })
	if first < 0 || live.Summary.NeedsAttention {
		return groupRowOf(live.Summary)
	}

	found := live.Found[first]
	summary := live.Summary
	summary.NeedsAttention = found.Severity == inspect.Problem

	row := groupRowOf(summary)
	row.Notes = strings.TrimSuffix(screen.Cut(found.What, maxCellWidth)+"; "+row.Notes, "; ")

	return row
}
