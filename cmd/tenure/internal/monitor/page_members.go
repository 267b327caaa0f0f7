package monitor

import (
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file is the table of members on the page of a group.

type memberRow struct {
	OwnerID        string    `json:"owner_id"`
	Partitions     int       `json:"partitions"`
	Load           *float64  `json:"load,omitempty"`
	Since          time.Time `json:"since,omitzero"`
	State          string    `json:"state"` // with its health and controls
	Why            string    `json:"why,omitempty"`
	Host           string    `json:"host,omitempty"` // unless its name has that
	ProgramVersion string    `json:"program_version,omitempty"`
	TenureVersion  string    `json:"tenure_version,omitempty"`
	IsProblem      bool      `json:"is_problem,omitempty"`
}

func memberRowOf(m inspect.MemberView) memberRow {
	row := memberRow{
		OwnerID:        m.OwnerID,
		Partitions:     len(m.Partitions),
		Load:           shareOf(m.Load),
		Since:          m.StartedAt.Truncate(time.Second),
		State:          m.StateWords(),
		Why:            screen.Cut(m.Why(), maxCellWidth),
		ProgramVersion: m.ProgramVersion,
		TenureVersion:  m.TenureVersion,
		IsProblem:      rankOfMember(m) == rankBroken,
	}

	if !strings.HasPrefix(m.Name(), m.Host) {
		row.Host = m.Host
	}

	return row
}

func rankOfMember(m inspect.MemberView) rank {
	switch {
	case m.Suspect || m.SourceFails || m.Health == groups.Failing:
		return rankBroken
	case m.StateWords() != inspect.Joined:
		return rankNeedsAttention
	}

	return rankRunning
}

func memberTable(members []inspect.MemberView) *table[inspect.MemberView] {
	values := inspect.MemberValues(time.Now())

	return &table[inspect.MemberView]{
		length: len(members),
		at:     func(i int) inspect.MemberView { return members[i] },
		columns: map[string]func(inspect.MemberView) sortKey{
			"":           func(m inspect.MemberView) sortKey { return byNumber(int(rankOfMember(m))) },
			"member":     func(m inspect.MemberView) sortKey { return byText(m.Name()) },
			"partitions": byValueOf(values["PARTITIONS"]),
			"load":       byValueOf(values["LOAD"]),
			"since":      byValueOf(values["SINCE"]),
			"state":      func(m inspect.MemberView) sortKey { return byText(m.StateWords()) },
			"host":       func(m inspect.MemberView) sortKey { return byText(memberRowOf(m).Host) },
			"version":    func(m inspect.MemberView) sortKey { return byText(m.ProgramVersion) },
			"tenure":     func(m inspect.MemberView) sortKey { return byText(m.TenureVersion) },
		},
	}
}
