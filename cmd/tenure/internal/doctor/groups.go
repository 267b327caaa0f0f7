package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// rebalanceTime is how long a group may have unowned or moving partitions, or no planner.
const rebalanceTime = 3 * time.Second

// groups examines all groups. If it finds problems, it checks again after [rebalanceTime], because some are transient.
func (e *examination) groups(ctx context.Context) {
	all, err := e.firstLook(ctx)
	if err != nil {
		e.report(inspect.Problem, "groups", "cannot be read: "+err.Error(), "")
		return
	}

	keys := e.listKeys(ctx, all)
	e.foreignKeys(keys, all)
	e.similarNames(all)

	before := lists.KeyBy(lists.Map(all, inspect.New), func(v *inspect.View) tenure.Group { return v.Snapshot.Group })
	for _, v := range before {
		if slices.ContainsFunc(v.Findings(v, time.Now()), inspect.Finding.NeedsAttention) {
			background.Pause(ctx, rebalanceTime)

			// Without a second look, we would report a rebalance as a problem.
			if !e.etcdResponds(ctx) {
				return
			}

			again, err := admin.ListGroups(ctx, e.Store)
			if err == nil {
				all = again
			}

			break
		}
	}

	admin.Recall(ctx, e.Store, e.Stale, all...)

	var departed []departures

	for _, s := range all {
		// If the group was created during the pause, we cannot tell which of its states are transient.
		old := before[s.Group]
		if old == nil {
			continue
		}

		v := inspect.New(s)
		findings := v.Findings(old, time.Now())
		e.findings = append(e.findings, findings...)

		if len(findings) == 0 {
			e.reportSummary(v)
		}

		if s.LaterFormat == nil {
			e.skippedEvents(keys, s.Group)
			e.listSize(s)
			departed = append(departed, departuresOf(v))
		}
	}

	e.findings = append(e.findings, judgeDepartures(e.space, departed)...)
}

// firstLook returns all groups.
func (e *examination) firstLook(ctx context.Context) ([]*groups.Snapshot, error) {
	all := e.unused
	if all == nil {
		return admin.ListGroups(ctx, e.Store)
	}

	e.unused = nil

	return all, nil
}

// defaultMaxRequestBytes is the default of etcd's --max-request-bytes. etcd does not report its setting.
const defaultMaxRequestBytes = 1536 << 10

// listSize reports the records that grow with a group's partitions and have no pages: the list of a job, and what a
// member does not list. It does so once they have used half of their room.
func (e *examination) listSize(s *groups.Snapshot) {
	percentOfRoom := func(ids []string) int { return 100 * len(groups.EncodePartitions(ids)) / defaultMaxRequestBytes }

	// A job's list is usually complete from the start, so this is only a note.
	if used := percentOfRoom(s.Controls.Partitions); s.IsJob() && used >= 50 {
		what := fmt.Sprintf("its list of %s partitions takes %d%% of the request size that etcd allows by default",
			screen.Number(len(s.Controls.Partitions)), used)
		e.report(inspect.Note, s.Group.String(), what,
			"Once it is full, the job fails. Use fewer or shorter IDs, or divide them among several groups.")
	}

	for _, id := range inspect.Sorted(s.Members) {
		m := s.Members[id]
		if used := percentOfRoom(m.Lacks); used >= 50 || m.LacksMore {
			what := fmt.Sprintf("member %s does not list at least %s of its partitions, whose IDs take %d%% of the "+
				"request size that etcd allows by default", id, screen.Number(len(m.Lacks)), used)
			e.report(inspect.Warning, s.Group.String(), what, "Once that is full, partitions can stay unowned. Unless "+
				"they have just left the source, fix it, or use a group for each list.")

			// The other members are probably alike.
			return
		}
	}
}

// reportSummary reports a group that has no findings of its own.
func (e *examination) reportSummary(v *inspect.View) {
	g := v.Summary
	partitions := screen.Count(g.Partitions, "partition", "partitions")
	owners := screen.Count(g.Members, "member", "members")
	if g.Clients > 0 {
		owners = screen.Count(g.Members+g.Clients, "owner", "owners")
	}

	var text string
	switch {
	case g.Job:
		text = g.Progress()
	case g.Unclaimed > 0:
		text = fmt.Sprintf("%s, %d owned, %d read without a claim", partitions, g.Owned, g.Unclaimed)
	default:
		text = fmt.Sprintf("%s, %d owned, by %s", partitions, g.Owned, owners)
	}

	// If etcd rejects writes but still renews leases, the group's records look healthy.
	if blocked := e.Etcd.Blocked; blocked != nil {
		e.advise(inspect.Problem, g.Group, text+", but nothing is stored: "+blocked.What, blocked.Steps()...)
		return
	}

	if unknown := v.Unknown(); len(unknown) > 0 {
		e.advise(inspect.Note, g.Group, text, unknown...)
		return
	}

	e.report(inspect.OK, g.Group, text, "")
}

// listKeys returns keys under the prefix, sorted, at the revision of the snapshots. It omits most of those that the
// snapshots have, and so has all skipped events, and all keys of no group.
func (e *examination) listKeys(ctx context.Context, all []*groups.Snapshot) (keys []string) {
	revision := int64(0)
	skipped := make(map[tenure.Group]string)

	for _, s := range all {
		revision = s.Revision
		skipped[s.Group] = e.Store.SkippedPrefix(s.Group)
	}

	// If we read the current revision, the keys of a group that was created since the snapshots would look foreign.
	err := admin.SkimKeys(ctx, e.Store, revision, func(key string) string {
		keys = append(keys, key)
		group, _ := e.Store.Session.Keys.GroupOf(key)

		return skipped[group]
	})
	if err != nil {
		// The keys lead only to notes, so a failure to list them is not worth a finding.
		return nil
	}

	return keys
}

// skippedEvents reports a group's skipped events. keys is sorted.
func (e *examination) skippedEvents(keys []string, group tenure.Group) {
	prefix := e.Store.SkippedPrefix(group)
	from, _ := slices.BinarySearch(keys, prefix)
	to, _ := slices.BinarySearch(keys, clientv3.GetPrefixRangeEnd(prefix))

	if to == from {
		return
	}

	// The partition is escaped, so it has no slash.
	counts := make(map[string]int)
	most := 0
	for _, key := range keys[from:to] {
		partition, _, _ := strings.Cut(strings.TrimPrefix(key, prefix), "/")
		counts[partition]++
		most = max(most, counts[partition])
	}

	what := screen.Count(to-from, "event was", "events were") + " skipped"
	if most >= groups.MaxSaved {
		what = "at least " + what
	}

	steps := []advice.Advice{advice.Run("To see which, and why:", "tenure event list", group.String())}
	if most > groups.MaxSaved {
		what += ", and one partition has " + screen.Number(most) + " records in etcd"
		steps = append(steps, advice.Run("Records pile up unless OnSkip saves their events, and always with exactlyonce "+
			"or StartAfter, which need them: see docs/runbooks/etcd-fills-up.md. To print and remove "+
			"them:", "tenure event forget", group.String()).With("--all"))
	}

	e.advise(inspect.Note, group.String(), what, steps...)
}

// foreignKeys reports the keys that belong to none of the groups.
func (e *examination) foreignKeys(keys []string, all []*groups.Snapshot) {
	known := lists.KeyBy(all, func(s *groups.Snapshot) tenure.Group { return s.Group })
	foreign := lists.Filter(keys, func(key string) bool {
		keys := e.Store.Session.Keys
		group, _ := keys.GroupOf(key)
		isReserved := strings.HasPrefix(key, e.Prefix+"/doctor/") || strings.HasPrefix(key, keys.AcrossStreams())

		return known[group] == nil && !isReserved
	})

	if len(foreign) == 0 {
		return
	}

	what := fmt.Sprintf("%s keys under %s/ belong to no group, such as %.200q", screen.Number(len(foreign)), e.Prefix,
		foreign[0])
	if len(foreign) == 1 {
		what = fmt.Sprintf("the key %.200q belongs to no group", foreign[0])
	}

	e.report(inspect.Note, "prefix", what, "Tenure ignores such keys. If another program writes them, give each its own "+
		"prefix. For a fleet with a longer prefix, run this command with its --prefix.")
}

// similarNames reports groups whose names differ only in case.
func (e *examination) similarNames(all []*groups.Snapshot) {
	seen := make(map[string]string)
	for _, s := range all {
		name := s.Group.String()
		folded := strings.ToLower(name)
		if other := seen[folded]; other != "" {
			e.report(inspect.Warning, name, "differs from "+other+" in letter case only",
				"They are two groups with separate members and checkpoints. Event Hubs ignores case, so clients must write "+
					"names as described in docs/wire-format.md.")
		}

		seen[folded] = name
	}
}
