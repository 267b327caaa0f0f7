package processorstore

import (
	"cmp"
	"context"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

// A lease shows that a process is alive, but not that its Processor still works. Processors show that by renewing
// their claims in each round, and take over any ownership that is older than their expiration interval. The store knows
// neither interval, so it does not decide when an ownership expires. It only lists each one with its age.
//
// Only the owner's store can measure that age without comparing two clocks. It states the age in a [record.Processor]
// once a renewal is overdue. Until then others list the ownership as new, and a fleet at rest needs no such record.
const (
	// A renewal is overdue after two rounds, within these bounds. The SDKs' default expiration intervals
	// are at least maxPatience, and at least four of their rounds.
	minPatience = 5 * time.Second
	maxPatience = time.Minute

	// reportInterval is how often the store compares its records with what it has to state.
	reportInterval = time.Second

	// maxAgeStep is the longest time for which a stated age stays the same.
	maxAgeStep = 30 * time.Second

	// resumeAfter is how long after a lost lease the store claims the partitions that the Processor has not renewed.
	// Package etcdstore would release them after a minute, which may be less than a round.
	resumeAfter = 30 * time.Second

	// maxRestarts is how often a partition may be claimed anew at the same checkpoint before the store warns.
	maxRestarts = 3
)

// ExpiredAge is the age of an ownership that is listed as expired. It exceeds any SDK's expiration interval.
const ExpiredAge = 24 * time.Hour

// renew records a claim that the Processor has won. The caller must hold the mutex.
func (p *Store) renew(at partition, r *reader, claim *etcdstore.Claim) {
	own := &r.ownership
	g := p.group(at.group)

	// The time after which a skipped partition is claimed again is not the length of a round.
	if own.isContinuedBy(claim) && !p.wasSkipped(at.group, own) {
		latest := time.Since(own.renewedAt)
		own.round = min(latest, cmp.Or(own.interval, latest))
		own.interval = latest
		g.learn(own.round)
	} else if claim.Record().OwnerID != "" {
		p.countRestart(at, r)
	}

	own.round = cmp.Or(own.round, g.round)
	own.claim = claim
	own.returned = claim.FencingToken()
	own.isGone = false
	own.renewedAt = time.Now()
}

// learn records the length of a round. Ownerships that have had no renewal yet get theirs in the same rounds.
func (g *group) learn(round time.Duration) {
	if g.round == 0 {
		for _, r := range g.readers {
			r.ownership.round = round
		}
	}

	g.round = round
}

// isContinuedBy reports whether a claim renews the ownership, without a release or another owner in between.
func (o *ownership) isContinuedBy(claim *etcdstore.Claim) bool {
	return o.claim != nil && o.claim.Record().Since.Equal(claim.Record().Since)
}

// isOverdue reports whether the Processor should have renewed the ownership by now, or will have missed that before
// the next report.
func (o *ownership) isOverdue() bool {
	return time.Since(o.renewedAt)+reportInterval > min(max(2*o.round, minPatience), maxPatience)
}

// date sets the LastModifiedTime of listed ownerships. processors are the group's records of that kind.
func (p *Store) date(listed []tenure.Ownership, now time.Time, processors []*mvccpb.KeyValue) {
	type claimID struct{ partition, etag string }
	ages := make(map[claimID]time.Duration)
	for _, kv := range processors {
		stated, _ := record.Decode[record.Processor](kv.Value) // A corrupt record states nothing.
		for id, overdue := range stated.Overdue {
			ages[claimID{id, overdue.ETag}] = overdue.Age()
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	for i, o := range listed {
		age := ages[claimID{o.PartitionID, o.ETag}]

		// After a lost lease, an ownership starts at age 0, because the Processor could not renew it during the outage.
		if own := p.ownershipOf(partitionOf(o)); own.isValidFor(o.OwnerID) && own.claim.Record().ETag == o.ETag {
			age = time.Since(own.renewedAt)
			if p.options.ExpireSkipped && p.wasSkipped(o.Group, own) {
				age = ExpiredAge
			}
		}

		listed[i].LastModifiedTime = now.Add(-age)
	}
}

// statedSeconds rounds an age up to a value that holds until a later report replaces it, so that no Processor sees an
// ownership expire later than on Blob storage. The steps grow with the age, so a long hang costs few writes.
func statedSeconds(age time.Duration) int64 {
	stated := minPatience
	for stated < age+reportInterval {
		stated += min(max(stated/30, time.Second), maxAgeStep).Truncate(time.Second)
	}

	return int64(stated / time.Second)
}

// reported is a group's processor record as the store has written it.
type reported struct {
	value string
	term  *lease.Term
}

// report keeps the process's processor records up to date, until the store is closed.
func (p *Store) report() {
	ctx := p.session.Context()
	name := p.session.NewID()
	written := make(map[tenure.Group]reported)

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
		term, err := p.session.Term(ctx)
		if err != nil {
			continue
		}

		if term != current {
			current = term
			currentSince = time.Now()
		}
		if time.Since(currentSince) >= resumeAfter {
			p.claimEnded(ctx, term, currentSince)
		}

		for group, statement := range p.statements() {
			var want reported
			if len(statement.Overdue)+len(statement.Unclaimed) > 0 {
				want = reported{string(record.Encode(statement)), term}
			}
			if want == written[group] {
				continue
			}

			if err := p.writeReport(ctx, p.session.Keys.Key(group, record.KindProcessor, name), want); err != nil {
				// It may have been written anyway. No statement equals this one, so the next report writes or deletes it.
				written[group] = reported{value: "unknown"}
				p.session.Log.Debug("processor record not written (will retry)", zap.Error(err))
				continue
			}
			written[group] = want

			p.releaseForMembers(ctx, group, statement)
		}
	}
}

// claimEnded claims the partitions whose claims have ended before a term, as if they had been renewed when it began.
func (p *Store) claimEnded(ctx context.Context, term *lease.Term, began time.Time) {
	ended := make(map[*reader]*etcdstore.Claim)

	p.mu.Lock()
	for _, g := range p.groups {
		for _, r := range g.readers {
			if own := &r.ownership; own.isKept() && own.claim.Err() != nil {
				ended[r] = own.claim
			}
		}
	}
	p.mu.Unlock()

	for r, claim := range ended {
		if term.Err() == nil {
			_, _ = p.claimAgain(ctx, r, claim, began) // After an error, the next report tries again.
		}
	}
}

// statements returns what the process has to state in each group.
func (p *Store) statements() map[tenure.Group]record.Processor {
	p.mu.Lock()
	defer p.mu.Unlock()

	statements := make(map[tenure.Group]record.Processor, len(p.groups))
	for name, g := range p.groups {
		statement := record.Processor{Host: p.options.Host, Overdue: make(map[string]record.Overdue)}
		for id, r := range g.readers {
			if r.readsUnclaimed {
				statement.Unclaimed = append(statement.Unclaimed, id)
			}

			if own := &r.ownership; own.isOverdue() && own.isKept() && own.claim.Err() == nil {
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
func (p *Store) writeReport(ctx context.Context, key string, r reported) error {
	op := clientv3.OpDelete(key)
	if r.term != nil {
		op = clientv3.OpPut(key, r.value, clientv3.WithLease(r.term.ID()))
	}

	_, err := p.session.Txn.Commit(ctx, nil, []clientv3.Op{op}, nil)

	return err
}

// releaseForMembers releases the partitions that are older than [record.HungAfter], if the group has members. They have
// no expiration interval, and take only their share from a Processor, so they would never read the rest.
func (p *Store) releaseForMembers(ctx context.Context, group tenure.Group, statement record.Processor) {
	var hung []tenure.Ownership
	for id, overdue := range statement.Overdue {
		if overdue.Age() > record.HungAfter {
			hung = append(hung, tenure.Ownership{Group: group, PartitionID: id, ETag: overdue.ETag})
		}
	}
	if len(hung) == 0 {
		return
	}

	// After an error, the next report tries again.
	prefix := p.session.Keys.Key(group, record.KindMember, "")
	members, err := p.session.Txn.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || members.Count == 0 {
		return
	}

	if released, err := p.Release(ctx, hung...); released > 0 {
		p.session.Log.Warn("client stopped renewing partitions, released them for the group's members",
			zap.Stringer("group", group), zap.Int("partitions", released), zap.Error(err))
	}
}

// countRestart warns if a partition is claimed anew again and again while its checkpoint stays the same. That is what
// the SDKs do if the handler fails at one event. It affects only the log. The caller must hold the mutex.
func (p *Store) countRestart(at partition, r *reader) {
	own := &r.ownership
	own.restarts++
	if own.claim == nil || own.restartAt != r.fence.known {
		own.restarts = 0
		own.restartAt = r.fence.known
	}

	if own.restarts >= maxRestarts {
		p.session.Log.Warn("partition is claimed again and again without progress",
			zap.Stringer("group", at.group), zap.String("partition", at.id), zap.Int("attempts", own.restarts+1),
			zap.Int64("sequence_number", own.restartAt.SequenceNumber()),
			zap.String("remedy", "if the handler fails at event N, fix it, or stop the fleet and run: "+
				"tenure checkpoint reset GROUP PARTITION --to sequence:N --source eventhubs"))
	}
}

// wasSkipped reports whether the owner has renewed another ownership for two rounds without this one. After an error of
// the handler, JavaScript and Java let an ownership expire instead of releasing it. The caller must hold the mutex.
func (p *Store) wasSkipped(group tenure.Group, own *ownership) bool {
	if !own.isOverdue() {
		return false
	}

	for _, r := range p.groups[group].readers {
		other := &r.ownership
		isRenewing := other.interval > 0 && other.isValidFor(own.claim.Record().OwnerID) && !other.isOverdue()
		if isRenewing && 2*other.interval < time.Since(own.renewedAt) {
			return true
		}
	}

	return false
}
