package serve

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

const (
	// expiredAge is the age of an ownership that is listed as expired. It exceeds any SDK's expiration interval.
	expiredAge = 24 * time.Hour

	// partitionsInterval is how often a client calls [Options].Partitions for a group.
	partitionsInterval = time.Minute
)

// listing is a group's ownerships as one client sees them.
type listing struct {
	term    *lease.Term       // in which the records were read
	entries map[string]*entry // by partition ID
	ids     []string          // all known partitions, owned or not, sorted
	growing bool              // the previous listing knew fewer partitions, so there may be still more

	own   map[string]bool // the client's owner IDs
	owner string          // the client's only owner ID, if it has claimed since the previous round
}

// entry is a listed ownership. Records are on leases, so an ownership is valid as long as it exists, however old it is.
type entry struct {
	tenure.Ownership

	age     time.Duration // since the latest renewal, for the client's own partitions
	expired bool          // invites the client to claim the partition
}

// listOwnership lists a group's ownerships, which starts a round.
func (c *client) listOwnership(ctx context.Context, group tenure.Group) (*listing, error) {
	if err := record.Validate(group).Err(); err != nil {
		return nil, err
	}
	c.readPartitions(ctx, group) // A slow hub must not excuse the silence of the client's other Processors.
	defer c.beginWait()()
	records, term, err := c.listInOneTerm(ctx, group)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.state(group)
	isFirst, seenBefore := g.round == 0, len(g.seen)
	if time.Since(g.roundBegan) >= c.minRound {
		g.round, g.roundBegan = g.round+1, time.Now()
	}
	g.forgetLost(records)
	l := &listing{term: term, entries: make(map[string]*entry, len(records)), own: g.owners()}
	if len(l.own) == 1 && g.round-g.lastOwnerRound <= 1 {
		l.owner = g.lastOwner
	}
	for _, o := range records {
		e := &entry{Ownership: o}
		if claim := g.claims[o.PartitionID]; claim != nil && o.OwnerID != "" && claim.held.OwnerID == o.OwnerID {
			// The JavaScript and Java SDKs renew only partitions that they read, and do not reopen one until its ownership
			// expires. With several Processors in one client, rounds cannot be attributed.
			e.age = time.Since(claim.at)
			e.expired = len(l.own) == 1 && c.isUnread(g, claim)
		}
		l.entries[o.PartitionID] = e
		g.seen[o.PartitionID] = g.seen[o.PartitionID] || o.OwnerID != "" && !l.own[o.OwnerID]
	}
	if g.ids == nil {
		l.ids, l.growing = slices.Sorted(maps.Keys(g.seen)), !isFirst && len(g.seen) > seenBefore
	} else {
		l.ids = slices.AppendSeq(slices.Clone(g.ids), maps.Keys(l.entries))
		slices.Sort(l.ids)
		l.ids = slices.Compact(l.ids)
	}
	return l, nil
}

// isUnread reports whether a whole round has passed without a renewal of a claim. The caller must hold the mutex.
func (c *client) isUnread(g *groupState, claim *claimState) bool {
	return g.round-claim.round >= 2 && time.Since(claim.at) >= c.openingTime
}

// listInOneTerm returns records that were read while the lease was trusted. Others could lack the client's own, which
// the store has yet to reclaim.
func (c *client) listInOneTerm(ctx context.Context, group tenure.Group) ([]tenure.Ownership, *lease.Term, error) {
	for {
		term, err := c.keeper.Term(ctx)
		if err != nil {
			return nil, nil, err
		}
		if records, err := c.processorStore.ListOwnership(ctx, group); err != nil || term.Err() == nil {
			return records, term, err
		}
	}
}

// readPartitions refreshes the group's partition IDs if they are due. If there is no other source, the first call takes
// them from the checkpoints.
func (c *client) readPartitions(ctx context.Context, group tenure.Group) {
	c.mu.Lock()
	g := c.state(group)
	readAt := g.idsReadAt
	c.mu.Unlock()
	if time.Since(readAt) < partitionsInterval {
		return
	}
	var ids []string
	if c.server.options.Partitions != nil {
		ids = c.server.options.Partitions(ctx, group)
	}
	var checkpoints []tenure.Checkpoint
	if ids == nil && readAt.IsZero() {
		checkpoints, _ = c.store.ListCheckpoints(ctx, group) // The IDs only speed up balancing.
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.idsReadAt = time.Now(); ids != nil {
		g.ids = ids
	}
	for _, cp := range checkpoints {
		if _, found := g.seen[cp.PartitionID]; !found {
			g.seen[cp.PartitionID] = false
		}
	}
}

// forgetLost forgets the client's ownerships that other owners have since replaced.
func (g *groupState) forgetLost(records []tenure.Ownership) {
	for _, o := range records {
		if claim := g.claims[o.PartitionID]; claim != nil && claim.held.OwnerID != o.OwnerID {
			held, _ := record.ParseETag(claim.held.ETag)
			if listed, _ := record.ParseETag(o.ETag); listed > held { // Otherwise the claim is newer than the listing.
				claim.held = tenure.Ownership{}
			}
		}
	}
}

// owners returns the client's owner IDs: those that own partitions, and the one that claimed last.
func (g *groupState) owners() map[string]bool {
	owners := map[string]bool{g.lastOwner: true}
	for _, claim := range g.claims {
		owners[claim.held.OwnerID] = true
	}
	delete(owners, "")
	return owners
}

// byOwner returns the entries of each owner, in the order of their partition IDs.
func (l *listing) byOwner() map[string][]*entry {
	owned := make(map[string][]*entry)
	for _, e := range l.sorted() {
		if e.OwnerID != "" {
			owned[e.OwnerID] = append(owned[e.OwnerID], e)
		}
	}
	return owned
}

// sorted returns the entries in the order of their partition IDs.
func (l *listing) sorted() []*entry {
	entries := make([]*entry, 0, len(l.entries))
	for _, id := range slices.Sorted(maps.Keys(l.entries)) {
		entries = append(entries, l.entries[id])
	}
	return entries
}

// maxShare returns the most partitions that one of this many owners has in an even distribution.
func (l *listing) maxShare(owners int) int { return (len(l.ids) + owners - 1) / owners }

// expireExcess lists as expired what other SDK clients own beyond their share. The Python SDK steals only until it has
// the smallest even share, so one owner could keep all that remains, but it claims expired partitions up to the
// largest.
//
// All clients see the same partitions expire, and etags let only one of them claim each. A member's partitions never
// expire: its share depends on weights and loads, and the planner moves its partitions without interrupting a handler.
func (l *listing) expireExcess() {
	if l.growing {
		return
	}
	owned := l.byOwner()
	for owner, entries := range owned {
		excess := len(entries) - l.maxShare(len(owned))
		for _, e := range entries {
			if excess > 0 && e.Processor && !l.own[owner] {
				e.expired = true
				excess--
			}
		}
	}
}
