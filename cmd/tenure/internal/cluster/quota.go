package cluster

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/groups"
)

const (
	// defaultQuota is etcd's default. etcd 3.5 does not report its quota.
	defaultQuota = 2 << 30

	// Each revision of a key occupies its key, its value and revisionOverhead bytes, in pages that etcd fills to
	// pageFill.
	revisionOverhead = 50
	pageFill         = 0.9

	// minGrowth is the smallest database growth from which a rate is computed. Even at rest, the size varies by a few
	// pages.
	minGrowth = 256 << 10
)

// Sample is the state of etcd's database at one time.
type Sample struct {
	At        time.Time
	Revision  int64
	Compacted int64 // the revision of the latest compaction, or 0

	// Used and Quota are in bytes. Quota is 0 if it is unknown or disabled.
	Used, Quota int64

	// QuotaAssumed means that Quota is etcd's default, because etcd has not reported it.
	QuotaAssumed bool

	writes map[tenure.Group]groups.Writes
}

// TakeSample takes a sample. The client's user must be allowed to read key. all holds the current snapshots of all
// groups. previous may be zero, but passing the last sample saves requests.
func TakeSample(
	ctx context.Context, client *clientv3.Client, key string, all []*groups.Snapshot, previous Sample,
) (Sample, error) {
	s := Sample{At: time.Now(), writes: make(map[tenure.Group]groups.Writes, len(all))}
	for _, snapshot := range all {
		s.writes[snapshot.Group] = snapshot.Writes
	}

	now, err := client.Get(ctx, key, clientv3.WithCountOnly())
	if err != nil {
		return Sample{}, fmt.Errorf("read etcd's revision: %w", err)
	}

	s.Revision = now.Header.Revision
	s.Compacted, err = findCompacted(ctx, client, key, previous.Compacted, s.Revision)
	if err != nil {
		return Sample{}, err
	}

	status, err := etcdrpc.Status(ctx, client)
	if err != nil {
		return s, nil //nolint:nilerr // Some etcd releases answer only root. The quota is then unknown.
	}

	s.Used = status.DbSizeInUse
	s.Quota = max(0, status.DbSizeQuota)

	// If etcd reports no quota, assume the default, unless the database has already outgrown it.
	if status.DbSizeQuota == 0 && status.DbSize < defaultQuota {
		s.Quota = defaultQuota
		s.QuotaAssumed = true
	}

	return s, nil
}

// findCompacted returns the oldest readable revision, or 0 if etcd has never compacted. It does a binary search between
// 1 and latest, starting at guess. A watch would also report the revision, but would make etcd scan its history if
// there was no compaction.
func findCompacted(ctx context.Context, client *clientv3.Client, key string, guess, latest int64) (int64, error) {
	low := int64(1)
	high := latest

	// If etcd has not compacted since the last sample, guess is readable and its predecessor is not, so these two reads
	// finish the search.
	guesses := []int64{max(1, guess), guess - 1}

	for low < high {
		revision := low + (high-low)/2
		if len(guesses) > 0 {
			revision = min(max(guesses[0], low), high-1)
			guesses = guesses[1:]
		}

		_, err := client.Get(ctx, key, clientv3.WithRev(revision), clientv3.WithCountOnly())
		switch {
		case err == nil:
			high = revision
		case errors.Is(err, rpctypes.ErrCompacted):
			low = revision + 1
		default:
			return 0, fmt.Errorf("read revision %d: %w", revision, err)
		}
	}

	if low == 1 {
		return 0, nil
	}

	return low, nil
}

// Forecast extrapolates the write rate between two samples.
type Forecast struct {
	Sample // the later one

	// BytesPerSecond is how fast the history grows.
	BytesPerSecond float64

	// SecondsLeft is the time until the quota is reached without another compaction. It is infinite if nothing is
	// written, or if the quota is unknown.
	SecondsLeft float64

	// HistorySeconds is how many seconds of writes etcd's history covers at this rate. It is 0 if nothing is written.
	HistorySeconds float64
}

// NewForecast returns the forecast from two samples. It uses the checkpoints that the groups wrote, or the growth of
// the database if that is larger, as on an etcd shared with other programs.
func NewForecast(from, to Sample) Forecast {
	f := Forecast{Sample: to, SecondsLeft: math.Inf(1)}

	var written float64
	for group, now := range to.writes {
		if count := now.Count - from.writes[group].Count; count > 0 {
			bytesPerRevision := now.Bytes/now.Keys + revisionOverhead
			written += float64(count) * float64(bytesPerRevision) / pageFill
		}
	}

	if grown := to.Used - from.Used; from.Used > 0 && grown >= minGrowth {
		written = max(written, float64(grown))
	}

	seconds := to.At.Sub(from.At).Seconds()
	revisions := to.Revision - from.Revision
	isIdle := revisions <= 0 || written == 0
	if seconds <= 0 || isIdle {
		return f
	}

	f.BytesPerSecond = written / seconds
	f.HistorySeconds = seconds * float64(to.Revision-to.Compacted) / float64(revisions)
	if to.Quota > 0 {
		f.SecondsLeft = float64(max(0, to.Quota-to.Used)) / f.BytesPerSecond
		f.HistorySeconds = min(f.HistorySeconds, float64(to.Used)/f.BytesPerSecond)
	}

	return f
}

// Compacts reports whether etcd compacts often enough. A single compaction does not prove that, because an operator may
// have run it by hand, so there must also be room for the retained history to double.
func (f Forecast) Compacts() bool { return f.Compacted > 0 && f.HistorySeconds <= f.SecondsLeft }
