package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// This file is whether the checkpoints of departed partitions are what fills etcd. No compaction frees those.

// space is how full an etcd node is.
type space struct {
	used    int64 // bytes
	quota   int64 // 0 if it is unknown or disabled
	isTight bool  // it has run out of space, or soon will
}

func spaceOf(status *clientv3.StatusResponse) space {
	isFull := strings.Contains(strings.Join(status.Errors, " "), "NOSPACE")
	return space{used: status.DbSizeInUse, quota: max(0, status.DbSizeQuota), isTight: isFull || isNearlyFull(status)}
}

// isNearlyFull reports whether a node's database file is close to its quota.
func isNearlyFull(status *clientv3.StatusResponse) bool {
	const nearlyFull = 0.8
	return status.DbSizeQuota > 0 && float64(status.DbSize) > nearlyFull*float64(status.DbSizeQuota)
}

// departures are the checkpoints in a group that "tenure checkpoint delete --removed" would delete.
type departures struct {
	group string
	count int
	bytes int64 // an estimate
}

// recordOverhead is about what etcd needs for a record in addition to its key and value, in bytes.
const recordOverhead = 80

func departuresOf(v *inspect.View) departures {
	d := departures{group: v.Summary.Group}

	if s := v.Snapshot; s.KnowsRemovals() && s.Writes.Keys > 0 {
		d.count = len(inspect.Departed(s))
		d.bytes = int64(d.count) * (s.Writes.Bytes/s.Writes.Keys + recordOverhead)
	}

	return d
}

// judgeDepartures returns findings if departed partitions take a quarter of etcd's quota, or of a database that is
// about to reach it. It names the groups that have the most.
func judgeDepartures(node space, all []departures) (findings []inspect.Finding) {
	const maxGroups = 10

	var total int64
	for _, d := range all {
		total += d.bytes
	}

	room := node.quota
	if node.isTight {
		room = node.used
	}

	if room == 0 || 4*total < room {
		return nil
	}

	all = lists.Filter(all, func(d departures) bool { return d.count > 0 })
	slices.SortStableFunc(all, func(a, b departures) int { return cmp.Compare(b.bytes, a.bytes) })

	for _, d := range all[:min(len(all), maxGroups)] {
		what := fmt.Sprintf("the checkpoints of %s take about %s of the %s that etcd uses, and no compaction frees them",
			screen.Count(d.count, "removed partition", "removed partitions"), bytes(min(d.bytes, node.used)), bytes(node.used))

		findings = append(findings, inspect.Finding{
			Severity: inspect.Warning, About: d.group, What: what,
			Do: []advice.Advice{
				advice.Run("Unless a source omits them by mistake, or they will come back, delete them. That works even "+
					"if etcd is out of space:", "tenure checkpoint delete", d.group).With("--removed"),
				advice.Text("Then compact and defragment etcd: see docs/runbooks/etcd-fills-up.md."),
			},
		})
	}

	return findings
}
