package checker

import (
	"math"
	"strconv"
	"time"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// linearizeTimeout is the timeout for finding an order of a partition's calls.
const linearizeTimeout = 2 * time.Minute

// never is the end time of a call that did not return.
const never = time.Duration(math.MaxInt64)

// call is a caller's call, or the part of a listing about one partition.
type call struct {
	*member.Call

	caller       string
	began, ended time.Duration
	canceled     time.Duration // when it ended, if its outcome is unknown
	outcome      string
	etag, won    int64
	listed       member.Listed
	applied      bool // etcd's history contains its change
}

// CallStats counts the calls of callers and their effects.
type CallStats struct{ Calls, Won, Lost, Written, Rejected, Unknown, Reclaimed, Orphaned, Deleted int }

// Add adds b to a.
func (a *CallStats) Add(b CallStats) {
	a.Calls += b.Calls
	a.Won += b.Won
	a.Lost += b.Lost
	a.Written += b.Written
	a.Rejected += b.Rejected
	a.Unknown += b.Unknown
	a.Reclaimed += b.Reclaimed
	a.Orphaned += b.Orphaned
	a.Deleted += b.Deleted
}

// CheckCalls checks that the calls of a group's callers are linearizable. No other client may change the group. There
// must be an order of all calls, lease expiries and reclaims that follows etcd's revisions, places each call between
// its start and its return, and explains each response. If the outcome of a call is unknown, etcd's history shows
// whether it was applied, possibly much later.
func CheckCalls(run Recording) (CallStats, Violations) {
	var stats CallStats
	var found Violations
	for _, gap := range run.Gaps {
		found = append(found, Violation{Gapless, gap})
	}
	calls := callsOf(run)
	for _, c := range calls {
		stats.Calls++
		if c.outcome == member.OutcomeUnknown {
			stats.Unknown++
		}
	}
	changes := make(map[string][]Change)
	for _, c := range run.Changes {
		changes[c.Partition] = append(changes[c.Partition], c)
	}
	for _, id := range run.Partitions {
		l := &partitionHistory{id: id, calls: callsAbout(id, calls), changes: changes[id], stats: &stats}
		l.check()
		found = append(found, l.violations...)
	}
	return stats, found
}

// callsOf returns all calls in a run.
func callsOf(run Recording) (calls []*call) {
	for name, reports := range run.Reports {
		open := make(map[int64]*call)
		add := func(r member.Report) {
			c := &call{Call: r.Call, caller: name, began: r.Began, ended: r.At, outcome: r.Outcome}
			c.etag, _ = strconv.ParseInt(r.Call.ETag, 10, 64)
			c.won, _ = strconv.ParseInt(r.Call.Won, 10, 64)
			if c.outcome == member.OutcomeUnknown {
				c.canceled, c.ended = c.ended, never
			}
			calls = append(calls, c)
		}
		for _, r := range reports {
			switch r.Kind {
			case member.CallStarted:
				open[r.Call.ID] = &call{Call: r.Call, began: r.At}
			case member.CallEnded:
				delete(open, r.Call.ID)
				add(r)
			default:
			}
		}
		for _, c := range open { // of processes that were killed
			add(member.Report{Call: c.Call, Began: c.began, Outcome: member.OutcomeUnknown})
		}
	}
	return calls
}

// callsAbout returns the calls about a partition, including listings.
func callsAbout(id string, all []*call) (calls []*call) {
	for _, c := range all {
		switch c.Partition {
		case id:
			calls = append(calls, c)
		case "":
			one := *c
			one.listed = c.Listed[id]
			calls = append(calls, &one)
		}
	}
	return calls
}
