package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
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
	e.unused = nil

	all, err := admin.ListGroups(ctx, e.Store)
	if err != nil {
		return s, false, err
	}

	e.unused = all

	// A sample takes up to 64 small requests.
	bounded, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()

	s, err = cluster.TakeSample(bounded, e.Client, e.Prefix+"/", all, previous)
	owned = slices.ContainsFunc(all, func(group *groups.Snapshot) bool { return group.Ownerships.Len() > 0 })

	return s, owned, err
}

// compaction checks whether etcd compacts its history and, if not, how soon it will reach its quota.
func (e *examination) compaction(ctx context.Context) {
	first, owned, err := e.sample(ctx, cluster.Sample{})
	last := first

	// The write rate takes a second sample. Without owners there are no checkpoints to wait for.
	if err == nil && owned {
		waited := background.Pause(ctx, writeWindow-time.Since(first.At))
		if !waited || !e.etcdResponds(ctx) {
			return
		}

		last, _, err = e.sample(ctx, first)
	}

	if err != nil {
		e.report(inspect.Warning, "compaction", "cannot be examined: "+err.Error(), "")
		return
	}

	e.findings = append(e.findings, judgeCompaction(cluster.NewForecast(first, last)))
}

func judgeCompaction(f cluster.Forecast) inspect.Finding {
	finding := inspect.Finding{Severity: inspect.Warning, About: "compaction"}

	switch {
	case f.Compacts():
		finding.Severity = inspect.OK
		finding.What = fmt.Sprintf("etcd has compacted its history up to revision %d of %d", f.Compacted, f.Revision)
		if f.HistorySeconds > 0 {
			finding.What += ", and keeps about " + roughly(f.HistorySeconds) + " of writes"
		}

		return finding
	case f.Compacted == 0:
		finding.What = "etcd has not compacted its history yet"
	default:
		finding.What = "etcd has not compacted the writes of about " + roughly(f.HistorySeconds)
	}

	if f.BytesPerSecond != 0 && f.Quota != 0 {
		limit := "its quota of " + bytes(f.Quota)
		if f.QuotaAssumed {
			limit = "the default quota of " + bytes(f.Quota)
		}

		finding.What += fmt.Sprintf(". At %s an hour, it reaches %s in about %s", bytes(int64(f.BytesPerSecond*hour)),
			limit, roughly(f.SecondsLeft))

		// An etcd with less than an hour of history may just not be due for its first compaction.
		isOverdue := f.HistorySeconds > hour
		if f.SecondsLeft < hour || (isOverdue && f.SecondsLeft < week) {
			finding.Severity = inspect.Problem
		}
	}

	finding.Do = inspect.Say(compactionAdvice(f, finding.Severity))
	return finding
}

// compactionAdvice returns what to do about an etcd that does not compact, or has not yet.
func compactionAdvice(f cluster.Forecast, severity inspect.Severity) string {
	// etcd keeps up to twice its retention. Recommend an hour only if two hours of writes fit in half of the quota.
	retention := "1h"
	fillsQuickly := f.Quota > 0 && f.BytesPerSecond*4*hour > float64(f.Quota)
	if fillsQuickly {
		retention = "5m"
	}

	// An etcd that is not yet due for its first compaction looks the same as an etcd that will never compact. It still
	// does after one retention period, when it compacts up to the revision with which it started.
	canWait := severity != inspect.Problem && !fillsQuickly
	if f.Compacted == 0 && canWait {
		return "That is normal in its first two hours. If it is older, check that auto-compaction is on: see " +
			"docs/etcd.md#compact-etcd."
	}

	return "Start etcd with --auto-compaction-mode=periodic --auto-compaction-retention=" + retention + ". At the " +
		"quota, etcd rejects the writes of all programs. If these flags are set, shorten the retention, or raise " +
		"--quota-backend-bytes."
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
