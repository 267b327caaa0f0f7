package etcdstore

import (
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

const (
	// reportInterval is how often the store compares its records with what it has to state.
	reportInterval = time.Second

	// maxAgeStep is the longest time for which a stated age stays the same.
	maxAgeStep = 30 * time.Second

	// resumeAfter is how long after a lost lease the store claims the partitions that the Processor has not renewed.
	// [Store] would release them after reclaimedFor, which may be less than a round.
	resumeAfter = 30 * time.Second
)

// statedSeconds rounds an age up to a value that holds until a later report replaces it, so that no Processor sees an
// ownership expire later than on Blob storage. The steps grow with the age, so a long hang costs few writes.
func statedSeconds(age time.Duration) int64 {
	stated := minPatience
	for stated < age+reportInterval {
		stated += min(max(stated/30, time.Second), maxAgeStep).Truncate(time.Second)
	}

	return int64(stated / time.Second)
}

// processorRecord is a group's processor record as the store has written it.
type processorRecord struct {
	value string
	term  *lease.Term
}

// report keeps the process's processor records up to date, until the store is closed.
func (cs *CheckpointStore) report() {
	ctx := cs.session.Context()
	name := cs.session.NewID()
	written := make(map[tenure.Group]processorRecord)

	ticker := time.NewTicker(reportInterval)
	defer ticker.Stop()

	var current *lease.Term
	var currentSince time.Time
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}

		// The store is closing, or has no lease to attach a record to.
		term, err := cs.session.Term(ctx)
		if err != nil {
			continue
		}

		if term != current {
			current = term
			currentSince = time.Now()
		}

		if time.Since(currentSince) >= resumeAfter {
			cs.claimEnded(ctx, term, currentSince)
		}

		for group, statement := range cs.statements() {
			// A process with nothing to state has no record.
			var want processorRecord
			if len(statement.Overdue)+len(statement.Unclaimed) > 0 {
				want = processorRecord{value: string(record.Encode(statement)), term: term}
			}

			if want == written[group] {
				continue
			}

			if err := cs.writeReport(ctx, cs.session.Keys.Key(group, record.KindProcessor, name), want); err != nil {
				// It may have been written anyway. No statement equals this one, so the next report writes or deletes it.
				written[group] = processorRecord{value: "unknown"}
				cs.session.Log.Debug("processor record not written (will retry)", zap.Error(err))
				continue
			}

			written[group] = want

			cs.releaseForMembers(ctx, group, statement)
		}
	}
}

// claimEnded claims the partitions whose claims have ended before a term, as if they had been renewed when it began.
func (cs *CheckpointStore) claimEnded(ctx context.Context, term *lease.Term, began time.Time) {
	ended := make(map[*reader]*Claim)

	cs.mu.Lock()
	for _, g := range cs.groups {
		for _, r := range g.readers {
			if own := &r.ownership; own.isKept() && own.claim.Err() != nil {
				ended[r] = own.claim
			}
		}
	}

	cs.mu.Unlock()

	for r, claim := range ended {
		if term.Err() == nil {
			// After an error, the next report tries again.
			_, _ = cs.claimAgain(ctx, r, claim, began)
		}
	}
}

// statements returns what the process has to state in each group.
func (cs *CheckpointStore) statements() map[tenure.Group]record.Processor {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	statements := make(map[tenure.Group]record.Processor, len(cs.groups))
	for name, g := range cs.groups {
		statement := record.Processor{Host: cs.host, Overdue: make(map[string]record.Overdue)}
		for id, r := range g.readers {
			if r.state == readerUnclaimed {
				statement.Unclaimed = append(statement.Unclaimed, id)
			}

			own := &r.ownership
			isOverdue := own.isOverdue() && own.isKept()
			if isOverdue && own.claim.Err() == nil {
				statement.Overdue[id] = record.Overdue{
					ETag:    own.claim.Record().ETag,
					Seconds: statedSeconds(time.Since(own.renewedAt)),
				}
			}
		}

		slices.Sort(statement.Unclaimed)
		statements[name] = statement
	}

	return statements
}

// writeReport writes a processor record, or deletes it if r is zero. It needs no compare: if a late copy restores an
// older value, that names ownerships which have since been rewritten, or ages which the next step replaces.
func (cs *CheckpointStore) writeReport(ctx context.Context, key string, r processorRecord) error {
	op := clientv3.OpDelete(key)
	if r.term != nil {
		op = clientv3.OpPut(key, r.value, clientv3.WithLease(r.term.ID()))
	}

	_, err := cs.session.Txn.Commit(ctx, nil, []clientv3.Op{op}, nil)

	return err
}

// releaseForMembers releases the partitions that are older than [record.HungAfter], if the group has members. They have
// no expiration interval, and take only their share from a Processor, so they would never read the rest.
func (cs *CheckpointStore) releaseForMembers(ctx context.Context, group tenure.Group, statement record.Processor) {
	var hung []tenure.Ownership
	for id, overdue := range statement.Overdue {
		if overdue.Age() > record.HungAfter {
			hung = append(hung, tenure.Ownership{Group: group, PartitionID: id, ETag: overdue.ETag})
		}
	}

	if len(hung) == 0 {
		return
	}

	prefix := cs.session.Keys.Key(group, record.KindMember, "")
	members, err := cs.session.Txn.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || members.Count == 0 {
		// After an error, the next report tries again.
		return
	}

	if released, err := cs.release(ctx, hung...); released > 0 {
		cs.session.Log.Warn("client stopped renewing partitions, released them for the group's members",
			zap.Stringer("group", group), zap.Int("partitions", released), zap.Error(err))
	}
}
