package inspect

import (
	"fmt"
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// watched is a group of 300 partitions that a and b share, and its history.
type watched struct {
	History

	now time.Time
}

func newWatched() *watched {
	s := groups.NewSnapshot(tenure.NewGroup("tenants", "sync"), 1)
	w := &watched{now: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)}

	for i := range 300 {
		id := fmt.Sprintf("%03d", i)
		owner := []string{"a", "b"}[i%2]

		s.Members[owner] = groups.MemberRecord{OwnerID: owner}
		s.Controls.Partitions = append(s.Controls.Partitions, id)
		s.Ownerships.Put(id, tenure.Ownership{OwnerID: owner, Since: w.now.Add(-time.Hour)})
	}

	w.Add(s, w.now)

	return w
}

// next adds a snapshot a second later.
func (w *watched) next(change func(s *groups.Snapshot)) {
	s := *w.Snapshot()
	s.Ownerships = s.Ownerships.Clone()
	s.Members = maps.Clone(s.Members)
	s.Gone = maps.Clone(s.Gone)
	s.Failures = maps.Clone(s.Failures)
	s.Controls.Paused = maps.Clone(s.Controls.Paused)
	change(&s)

	w.now = w.now.Add(time.Second)
	w.Add(&s, w.now)
}

// end ends the lease of a member.
func (w *watched) end(member string, hasStopped bool) {
	w.next(func(s *groups.Snapshot) {
		s.Gone[member] = groups.MemberRecord{Leaving: hasStopped}
		delete(s.Members, member)

		for id, o := range s.Ownerships.All() {
			if o.OwnerID == member {
				s.Ownerships.Delete(id)
			}
		}
	})
}

func (w *watched) lines() []string {
	return lists.Map(w.Live(nil, w.now).Changes, func(e Entry) string { return e.Text })
}

func TestHistory_CrashAndRecoveryAreOneLineEach(t *testing.T) {
	t.Parallel()

	w := newWatched()
	w.end("a", false)

	// b claims the partitions in three batches.
	for batch := range 3 {
		w.next(func(s *groups.Snapshot) {
			for i := 100 * batch; i < 100*(batch+1); i += 2 {
				s.Ownerships.Put(fmt.Sprintf("%03d", i), tenure.Ownership{OwnerID: "b", Reason: "the lease of a ended"})
			}
		})
	}

	require.Equal(t, []string{
		"member a is gone: its process died, or was cut off from etcd until its lease expired. " +
			"That left 150 partitions without an owner",
		"150 partitions went to b: the lease of a ended",
	}, w.lines())
}

func TestHistory_HandoverIsOneLine(t *testing.T) {
	t.Parallel()

	w := newWatched()
	for _, id := range []string{"000", "002"} {
		w.next(func(s *groups.Snapshot) { s.Ownerships.Delete(id) })
		w.next(func(s *groups.Snapshot) {
			s.Ownerships.Put(id, tenure.Ownership{OwnerID: "b", PreviousOwner: "a", Reason: "reassigned from a: to balance"})
		})
	}

	require.Equal(t, []string{"partitions 000 002 moved from a to b: to balance"}, w.lines())
}

func TestHistory_KeepsChangesOfPartitionInOrder(t *testing.T) {
	t.Parallel()

	w := newWatched()
	for _, id := range []string{"000", "002"} {
		w.next(func(s *groups.Snapshot) { s.Controls.Paused[id] = groups.Control{Reason: id, SetAt: w.now} })
		w.next(func(s *groups.Snapshot) { delete(s.Controls.Paused, id) })
	}

	require.Equal(t, []string{
		"partition 000 is paused: 000", "partition 000 is no longer paused",
		"partition 002 is paused: 002", "partition 002 is no longer paused",
	}, w.lines())
}

func TestHistory_KeepsLatestEntries(t *testing.T) {
	t.Parallel()

	w := newWatched()
	for i := range 2*entriesKept + 50 {
		w.next(func(s *groups.Snapshot) { s.Controls.Paused["000"] = groups.Control{Reason: strconv.Itoa(i)} })
	}

	lines := w.lines()
	require.Len(t, lines, entriesKept)
	require.Equal(t, "partition 000 is paused: 150", lines[0])
}

func TestHistory_TellsCrashOfLastMemberFromStop(t *testing.T) {
	t.Parallel()

	// A crash does not count once another member has outlived it.
	stopped := newWatched()
	stopped.end("a", false)
	stopped.end("b", true)
	require.Equal(t, "not running", stopped.Live(nil, stopped.now).Summary.Notes())

	// The next listing forgets the former members.
	crashed := newWatched()
	crashed.end("a", true)
	crashed.end("b", false)
	crashed.next(func(s *groups.Snapshot) { clear(s.Gone) })
	require.Equal(t, "CRASHED", crashed.Live(nil, crashed.now).Summary.Notes())

	crashed.next(func(s *groups.Snapshot) { s.Members["c"] = groups.MemberRecord{OwnerID: "c"} })
	require.False(t, crashed.Live(nil, crashed.now).Summary.Crashed)
}

func TestHistory_SpansShowLeaseThatWasLostBetweenSnapshots(t *testing.T) {
	t.Parallel()

	w := newWatched()
	start := w.now
	w.next(func(s *groups.Snapshot) { s.Ownerships.Put("000", tenure.Ownership{OwnerID: "a", Since: w.now}) })

	require.Equal(t, map[string][]Span{
		"000": {{Since: start.Add(-time.Hour), OwnerID: "a"}, {Since: w.now, State: Unowned}, {Since: w.now, OwnerID: "a"}},
		"001": {{Since: start.Add(-time.Hour), OwnerID: "b"}},
	}, w.Spans([]string{"000", "001"}))
}

func TestReadable_ParsesToSameGroup(t *testing.T) {
	t.Parallel()

	for name, want := range map[string]string{
		"платежи": "платежи", "Größe x": "Größe x", "a/b": "a%2Fb", "100%": "100%25", " x": "%20x", `"x"`: "%22x%22",
		"a\u202eb": "a%E2%80%AEb", "a\nb": "a%0Ab",
	} {
		group := tenure.NewGroup("shop", name)
		readable := Readable(group.String())
		require.Equal(t, "local/shop/"+want, readable)

		parsed, err := tenure.ParseGroup(readable)
		require.NoError(t, err)
		require.Equal(t, group, parsed)
	}

	require.Equal(t, "http://etcd:2379", Readable("http://etcd:2379"))
}

func TestHistory_DoesNotSayThatSuccessivePartsRunTogether(t *testing.T) {
	t.Parallel()

	w := newWatched()
	w.next(func(s *groups.Snapshot) { s.Controls.Kind = groups.Job })
	w.end("a", true)

	// b runs one part at a time.
	for i := 0; i < 40; i += 2 {
		id := fmt.Sprintf("%03d", i)
		w.next(func(s *groups.Snapshot) { s.Ownerships.Put(id, tenure.Ownership{OwnerID: "b"}) })
		w.next(func(s *groups.Snapshot) {
			s.Ownerships.Delete(id)
			s.Controls.Finished = maps.Clone(s.Controls.Finished)
			s.Controls.Finished[id] = groups.Control{SetAt: w.now}
		})
	}

	require.NotContains(t, w.lines(), "20 partitions are running on b")
}

func TestHistory_ChangesShowLeaseThatWasLostBetweenSnapshots(t *testing.T) {
	t.Parallel()

	// After an outage of etcd, the members are back before the next snapshot.
	w := newWatched()
	w.next(func(s *groups.Snapshot) {
		for i := 0; i < 300; i += 2 {
			claim := tenure.Ownership{OwnerID: "a", Since: w.now, Reason: "reclaimed after a lost lease"}
			s.Ownerships.Put(fmt.Sprintf("%03d", i), claim)
		}
	})

	require.Len(t, w.lines(), 1)
}

func TestHistory_PauseIsOneLine(t *testing.T) {
	t.Parallel()

	w := newWatched()
	w.next(func(s *groups.Snapshot) { s.Controls.Paused["000"] = groups.Control{Reason: "unpaid", SetAt: w.now} })
	w.next(func(s *groups.Snapshot) { s.Ownerships.Delete("000") })

	require.Equal(t, []string{"partition 000 is paused: unpaid"}, w.lines())
}

func TestHistory_HandoverAtStopLeavesNoOrphans(t *testing.T) {
	t.Parallel()

	// The last releases and the end of the member are in one snapshot.
	w := newWatched()
	w.end("a", true)
	w.next(func(s *groups.Snapshot) {
		for i := 0; i < 300; i += 2 {
			claim := tenure.Ownership{OwnerID: "b", PreviousOwner: "a", Reason: "reassigned from a: member a is leaving"}
			s.Ownerships.Put(fmt.Sprintf("%03d", i), claim)
		}
	})

	require.Equal(t, []string{"member a has stopped", "150 partitions moved from a to b: member a is leaving"}, w.lines())
}

func TestHistory_CrashCountsPartitionsThatAlreadyHaveNewOwners(t *testing.T) {
	t.Parallel()

	// The first snapshot after the crash shows that b has claimed 50 of the partitions.
	w := newWatched()
	w.next(func(s *groups.Snapshot) {
		delete(s.Members, "a")

		for i := 0; i < 300; i += 2 {
			s.Ownerships.Delete(fmt.Sprintf("%03d", i))
		}

		for i := 0; i < 100; i += 2 {
			s.Ownerships.Put(fmt.Sprintf("%03d", i), tenure.Ownership{OwnerID: "b", Reason: "the lease of a ended"})
		}
	})

	require.Contains(t, w.lines()[0], "That left 150 partitions without an owner")
}

func TestHistory_StopCountsEachMoveOnce(t *testing.T) {
	t.Parallel()

	w := newWatched()
	claim := func(from, to int, reason string) {
		w.next(func(s *groups.Snapshot) {
			for i := from; i < to; i += 2 {
				s.Ownerships.Put(fmt.Sprintf("%03d", i), tenure.Ownership{OwnerID: "b", PreviousOwner: "a", Reason: reason})
			}
		})
	}

	// a releases most of its partitions, and b claims a few while a is still a member.
	w.next(func(s *groups.Snapshot) {
		for i := 0; i < 280; i += 2 {
			s.Ownerships.Delete(fmt.Sprintf("%03d", i))
		}
	})
	claim(0, 20, "reassigned from a: member a is leaving")

	// The planner assigns the others after a has gone.
	w.end("a", true)
	claim(20, 300, "a has stopped")

	require.Equal(t, []string{"150 partitions moved from a to b: member a is leaving", "member a has stopped"}, w.lines())
}

func TestHistory_QuotesNamesWithSpaces(t *testing.T) {
	t.Parallel()

	w := newWatched()
	w.next(func(s *groups.Snapshot) {
		s.Controls.Paused["Acme Inc"] = groups.Control{SetAt: w.now}
		s.Controls.Paused["Stark"] = groups.Control{SetAt: w.now}
	})

	require.Equal(t, []string{`partitions "Acme Inc" Stark are paused`}, w.lines())
}
