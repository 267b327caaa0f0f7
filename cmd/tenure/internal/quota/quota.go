// Package quota determines whether etcd compacts its history, and when it reaches its quota otherwise. etcd does not
// report its flags, so both are derived from two samples. The package only reads: Tenure never compacts an etcd that it
// has not started.
package quota

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

const (
	// defaultQuota is etcd's default. etcd 3.5 does not report its quota.
	defaultQuota = 2 << 30

	// A revision of a key takes its key, its value and revisionOverhead bytes, in pages that etcd fills to pageFill.
	revisionOverhead = 50
	pageFill         = 0.9

	// minGrowth is the least growth of the database that gives a rate. Its size also varies by some pages at rest.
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

// Take takes a sample. The client's user must be allowed to read key. all are the current snapshots of all groups.
// previous may be zero; it saves requests.
func Take(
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
	if s.Compacted, err = findCompacted(ctx, client, key, previous.Compacted, s.Revision); err != nil {
		return Sample{}, err
	}
	// Any member will do. The client's own method would open a connection, and authenticate for it.
	status, err := pb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return s, nil //nolint:nilerr // Some releases of etcd tell only root. The quota is then unknown.
	}
	s.Used, s.Quota = status.GetDbSizeInUse(), max(0, status.GetDbSizeQuota())
	if status.GetDbSizeQuota() == 0 && status.GetDbSize() < defaultQuota {
		s.Quota, s.QuotaAssumed = defaultQuota, true
	}
	return s, nil
}

// findCompacted returns the oldest revision that can be read, or 0 if all can. It searches between 1 and latest, and
// starts with guess. A watch would report the revision too, but makes etcd scan its history if there is none.
func findCompacted(ctx context.Context, client *clientv3.Client, key string, guess, latest int64) (int64, error) {
	low, high := int64(1), latest
	guesses := []int64{max(1, guess), guess - 1}
	for low < high {
		revision := low + (high-low)/2
		if len(guesses) > 0 {
			revision, guesses = min(max(guesses[0], low), high-1), guesses[1:]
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

// Forecast assumes that writes continue as they were between two samples.
type Forecast struct {
	Sample // the later one

	// BytesPerSecond is how fast the history grows.
	BytesPerSecond float64

	// SecondsLeft is the time until the quota is reached without another compaction. It is infinite if nothing is
	// written, or if the quota is unknown.
	SecondsLeft float64

	// HistorySeconds is how long it takes to write the history that etcd keeps. It is 0 if nothing is written.
	HistorySeconds float64
}

// Between returns the forecast from two samples. It uses the checkpoints that the groups have written, or the growth
// of the database if that is faster, as on an etcd that other programs use too.
func Between(from, to Sample) Forecast {
	f := Forecast{Sample: to, SecondsLeft: math.Inf(1)}
	var written float64
	for group, now := range to.writes {
		if count := now.Count - from.writes[group].Count; count > 0 {
			written += float64(count) * float64(now.Bytes/now.Keys+revisionOverhead) / pageFill
		}
	}
	if grown := to.Used - from.Used; from.Used > 0 && grown >= minGrowth {
		written = max(written, float64(grown))
	}
	seconds, revisions := to.At.Sub(from.At).Seconds(), to.Revision-from.Revision
	if seconds <= 0 || revisions <= 0 || written == 0 {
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

// Compacts reports whether etcd compacts often enough. One compaction does not prove that, because an operator may have
// run it by hand. So there must also be room for as much history again as etcd keeps now.
func (f Forecast) Compacts() bool { return f.Compacted > 0 && f.HistorySeconds <= f.SecondsLeft }
