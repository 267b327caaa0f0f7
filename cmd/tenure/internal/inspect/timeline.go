package inspect

import (
	"maps"
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// This file is the recent past of each partition, for the chart on the monitor's page.

const (
	// TimelineLength is how far back a [History] knows the owners and states of partitions.
	TimelineLength = 10 * time.Minute

	// maxTurns bounds the memory of a timeline. A deploy of 100,000 partitions therefore shortens it.
	maxTurns = 20_000
)

// Span is a period in which a partition had one owner and one state. It ends where the next one starts.
type Span struct {
	Since   time.Time `json:"since"`
	OwnerID string    `json:"owner_id,omitempty"`
	State   string    `json:"state,omitempty"` // empty if the partition is running, or does not exist yet
}

// timeline holds the latest changes of a group's partitions. It stores nothing for a partition that does not change.
type timeline struct {
	turns    []turn    // oldest first
	complete time.Time // it has all turns since then
}

// turn is the end of a span.
type turn struct {
	partition string
	at        time.Time
	ended     Span // with the Since that the records had
}

// spanOf returns a partition's current span. Its Since is by the clocks of the writers, and zero if they do not tell.
func spanOf(s *groups.Snapshot, id string) Span {
	o := s.Ownerships.Get(id)
	outcome := outcomeOf(s, id)
	pause, isPaused := s.Controls.Paused[id]
	_, isListed := slices.BinarySearch(s.Controls.Partitions, id)

	span := Span{Since: o.Since, OwnerID: o.OwnerID}
	switch {
	case outcome.State != "":
		span.State = outcome.State
		span.Since = outcome.Since
	case o.OwnerID != "":
	case isPaused:
		span = Span{Since: pause.SetAt, State: Paused}
	case isListed || s.Checkpoints.Has(id):
		span = Span{State: Unowned}
	}

	return span
}

// add adds the turns between two snapshots. Only partitions that may have changed, or were [reclaimed], can have one.
func (t *timeline) add(before, after *groups.Snapshot, changed, reclaimed map[string]bool, now time.Time) {
	for id := range changed {
		was, is := spanOf(before, id), spanOf(after, id)
		if !reclaimed[id] && (was.OwnerID != is.OwnerID || was.State != is.State) {
			t.append(turn{partition: id, at: now, ended: was})
		}
	}

	for id := range reclaimed {
		t.append(turn{partition: id, at: now, ended: spanOf(before, id)})
		t.append(turn{partition: id, at: now, ended: Span{State: Unowned}})
	}

	t.forget(now)
}

func (t *timeline) append(next turn) {
	t.turns = append(t.turns, next)
	if len(t.turns) > maxTurns {
		t.dropFirst(maxTurns / 4)
	}
}

// forget drops the turns that are older than the timeline.
func (t *timeline) forget(now time.Time) {
	old := 0
	for old < len(t.turns) && now.Sub(t.turns[old].at) > TimelineLength {
		old++
	}

	if old > 0 {
		t.dropFirst(old)
	}
}

func (t *timeline) dropFirst(n int) {
	t.complete = t.turns[n-1].at
	t.turns = slices.Clone(t.turns[n:])
}

// spans returns the spans of partitions, oldest first. v must be the view of the latest snapshot.
func (t *timeline) spans(v *View, ids []string) map[string][]Span {
	all := make(map[string][]Span, len(ids))
	for _, id := range ids {
		current := spanOf(v.Snapshot, id)
		if r := v.rowOf(id); r != nil && r.owner == "" && (Condition{State: r.state}).IsUnlisted() {
			current.State = r.state
		}

		all[id] = []Span{current}
	}

	// We go back in time, so each turn tells when the span after it has started.
	for _, turn := range slices.Backward(t.turns) {
		if spans, isWanted := all[turn.partition]; isWanted {
			spans[len(spans)-1].Since = turn.at
			all[turn.partition] = append(spans, turn.ended)
		}
	}

	for spans := range maps.Values(all) {
		slices.Reverse(spans)

		for i := range spans {
			if v.Summary.Job && spans[i].State == Unowned {
				spans[i].State = Waiting
			}
		}

		// Only its records can tell that a span is older than the timeline.
		if first := &spans[0]; first.Since.IsZero() || first.Since.After(t.complete) {
			first.Since = t.complete
		}
	}

	return all
}
