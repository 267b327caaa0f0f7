package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
)

// writeWindow is how long the doctor counts the checkpoints of running fleets. It equals the default checkpoint
// interval.
const writeWindow = 5 * time.Second

// In seconds.
const (
	hour = 60 * 60
	day  = 24 * hour
	week = 7 * day
)

// sample takes a sample of etcd's database, and reports whether any partition has an owner.
func (e *examination) sample(ctx context.Context, previous cluster.Sample) (s cluster.Sample, owned bool, err error) {
	all, err := e.Store.ListGroups(ctx)
	if err != nil {
		return s, false, err
	}

	bounded, cancel := context.WithTimeout(ctx, 2*answerTimeout) // for up to 64 small requests
	defer cancel()

	s, err = cluster.TakeSample(bounded, e.Client, e.Prefix+"/", all, previous)
	return s, slices.ContainsFunc(all, func(s *groups.Snapshot) bool { return len(s.Ownerships) > 0 }), err
}

// compaction checks whether etcd compacts its history and, if not, how soon it will reach its quota.
func (e *examination) compaction(ctx context.Context) {
	first, owned, err := e.sample(ctx, cluster.Sample{})
	last := first
	if err == nil && owned && background.Pause(ctx, writeWindow-time.Since(first.At)) {
		last, _, err = e.sample(ctx, first)
	}

	if err != nil {
		e.found(inspect.Warning, "compaction", "cannot be examined: "+err.Error(), "")
		return
	}

	e.findings = append(e.findings, judgeCompaction(cluster.NewForecast(first, last)))
}

func judgeCompaction(f cluster.Forecast) inspect.Finding {
	found := inspect.Finding{Severity: inspect.Warning, About: "compaction"}
	retention := "1h"
	if f.Quota > 0 && f.BytesPerSecond*4*hour > float64(f.Quota) { // etcd keeps up to twice its retention.
		retention = "5m"
	}

	found.Do = "Start etcd with --auto-compaction-mode=periodic --auto-compaction-retention=" + retention +
		". At the quota, etcd rejects the writes of all programs. "
	switch {
	case f.Compacts():
		found.Severity = inspect.OK
		found.Do = ""
		found.What = fmt.Sprintf("etcd has compacted its history up to revision %d of %d", f.Compacted, f.Revision)
		if f.HistorySeconds > 0 {
			found.What += ", and keeps about " + roughly(f.HistorySeconds) + " of writes"
		}

		return found
	case f.Compacted == 0:
		found.What = "etcd has never compacted its history"
		found.Do += "If these flags are set, the first compaction runs after one retention period."
	default:
		found.What = "etcd has not compacted the writes of about " + roughly(f.HistorySeconds)
		found.Do += "If these flags are set, shorten the retention, or raise --quota-backend-bytes."
	}

	if f.BytesPerSecond == 0 || f.Quota == 0 {
		return found
	}

	limit := "its quota of " + bytes(f.Quota)
	if f.QuotaAssumed {
		limit = "the default quota of " + bytes(f.Quota)
	}

	found.What += fmt.Sprintf(". At %s an hour, it reaches %s in about %s", bytes(int64(f.BytesPerSecond*hour)), limit,
		roughly(f.SecondsLeft))

	// An etcd with less than an hour of history may just not be due for its first compaction.
	if f.SecondsLeft < hour || f.SecondsLeft < week && f.HistorySeconds > hour {
		found.Severity = inspect.Problem
	}

	return found
}

// roughly formats an estimate.
func roughly(seconds float64) string {
	switch {
	case seconds < 2*60:
		return fmt.Sprintf("%.0f seconds", max(2, seconds))
	case seconds < 2*hour:
		return fmt.Sprintf("%.0f minutes", seconds/60)
	case seconds < 2*day:
		return fmt.Sprintf("%.0f hours", seconds/hour)
	}

	return fmt.Sprintf("%.0f days", seconds/day)
}
