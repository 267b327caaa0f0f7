package serve

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/blobapi"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

const (
	// maxGroups and maxPartitions bound what a client can make the gateway remember. The latter is per group.
	maxGroups     = 256
	maxPartitions = 4096

	// errorBackoff is how long a partition stays hidden after its claim returned an error.
	errorBackoff = 5 * time.Second

	// minBlobRound keeps the bursts of listings of a greedy Java or .NET Processor from counting as several rounds.
	minBlobRound = 500 * time.Millisecond

	// minOpeningTime is the openingTime of SDKs that have none of their own.
	minOpeningTime = 2 * time.Second
)

// blobClient implements the operations of the Blob gateway.
type blobClient struct {
	*client

	sdk sdk

	blobMu     sync.Mutex // acquired before client.mu
	blobGroups map[tenure.Group]*blobGroup
}

// blobGroup is the gateway's part of a group's state.
type blobGroup struct {
	owners map[string]map[*connection]bool // the connections that have carried each owner ID's claims

	// claims holds the outcome of the latest claim of each partition.
	claims    map[string]claimOutcome
	errorAt   time.Time // when a claim last returned an error
	lastOwner string

	term         *lease.Term        // of the latest listing
	records      []tenure.Ownership // of the latest listing
	holdOffUntil time.Time          // until then, other owners may still be reclaiming their partitions
}

type claimOutcome int

const (
	settled     claimOutcome = iota // won, or lost to another owner
	failed                          // for a reason that the next listing determines
	errored                         // the store returned an error
	unclaimable                     // the client cannot start at the partition's checkpoint
)

// admit returns an error if a request would exceed the limits. Otherwise the group's state exists afterwards.
func (c *blobClient) admit(q *blobapi.Request) error {
	c.blobMu.Lock()
	defer c.blobMu.Unlock()
	g := c.blobGroups[q.Group]
	if g == nil {
		if len(c.blobGroups) == maxGroups {
			return blobapi.Unsupported("the client already uses %d consumer groups, which is the limit", maxGroups)
		}
		g = &blobGroup{owners: make(map[string]map[*connection]bool), claims: make(map[string]claimOutcome)}
		c.blobGroups[q.Group] = g
	}
	if _, found := g.claims[q.PartitionID]; !found && q.Operation == blobapi.Claim {
		if len(g.claims) == maxPartitions {
			return blobapi.Unsupported("the client has claimed %d partitions of the group, which is the limit", maxPartitions)
		}
		g.claims[q.PartitionID] = settled
	}
	return nil
}

// claim claims, renews or releases a partition.
func (c *blobClient) claim(ctx context.Context, o tenure.Ownership, from *connection) (tenure.Ownership, error) {
	if o.OwnerID == "" {
		// The etag proves nothing here: JavaScript and Java release everything that is listed as theirs.
		released, err := c.release(ctx, func(claim *claimState) bool {
			return claim.held.Group == o.Group && claim.held.PartitionID == o.PartitionID
		})
		if released == 0 {
			return o, blobapi.Rejected("this client does not own partition %q", o.PartitionID)
		}
		return o, err
	}
	g, ended, outcome := c.noteOwner(o, from)
	if len(ended) > 0 {
		released, err := c.release(ctx, func(claim *claimState) bool {
			return claim.held.Group == o.Group && slices.Contains(ended, claim.held.OwnerID)
		})
		c.log.Info("client restarted, released its previous partitions", zap.Int("partitions", released), zap.Error(err))
	}
	if outcome == unclaimable {
		return o, blobapi.Rejected("the checkpoint of partition %q is corrupt or has no offset", o.PartitionID)
	}
	won, err := c.claimOwnership(ctx, []tenure.Ownership{o})
	if len(won) > 0 {
		return won[0], nil
	}
	c.blobMu.Lock()
	defer c.blobMu.Unlock()
	if err != nil {
		g.claims[o.PartitionID], g.errorAt = errored, time.Now()
		return o, err
	}
	g.claims[o.PartitionID] = failed
	return o, blobapi.Rejected("partition %q was not claimed", o.PartitionID)
}

// noteOwner records which connection carried a claim. A new owner ID means that the program has restarted, or runs a
// second Processor. noteOwner then returns the earlier owner IDs that have ended: all their connections are closed.
func (c *blobClient) noteOwner(o tenure.Ownership, from *connection) (g *blobGroup, ended []string, last claimOutcome) {
	c.blobMu.Lock()
	defer c.blobMu.Unlock()
	g = c.blobGroups[o.Group]
	forgetClosed := func(connections map[*connection]bool) {
		maps.DeleteFunc(connections, func(conn *connection, _ bool) bool { return conn.closed.Load() })
	}
	if g.owners[o.OwnerID] == nil {
		held := c.held(o.Group)
		for earlier, connections := range g.owners {
			switch forgetClosed(connections); {
			case !slices.ContainsFunc(held, func(o tenure.Ownership) bool { return o.OwnerID == earlier }):
				delete(g.owners, earlier)
			case len(connections) == 0:
				delete(g.owners, earlier)
				ended = append(ended, earlier)
			default:
				c.log.Warn("several Processors share this gateway, their checkpoints are not fenced against each other",
					zap.Stringer("group", o.Group), zap.Strings("owners", []string{earlier, o.OwnerID}),
					zap.String("remedy", "run one gateway for each process"))
			}
		}
		g.owners[o.OwnerID] = make(map[*connection]bool)
	}
	if connections := g.owners[o.OwnerID]; !connections[from] {
		forgetClosed(connections)
		connections[from] = true
	}
	g.lastOwner = o.OwnerID
	return g, ended, g.claims[o.PartitionID]
}

// list returns a group's ownerships. Each is either a day old or a day in the future, so that neither the client's
// clock nor its expiration interval affects which partitions it considers available.
func (c *blobClient) list(ctx context.Context, group tenure.Group) ([]blobapi.Blob, error) {
	l, err := c.listOwnership(ctx, group)
	if err != nil {
		return nil, err
	}
	holdsOff := c.holdOff(group, l)
	c.checkFailedClaims(ctx, group, l)
	if !holdsOff {
		if c.sdk.takesOffers {
			l.offer()
		}
		l.expireExcess()
	}
	blobs, now := make([]blobapi.Blob, 0, len(l.entries)), time.Now()
	for _, e := range l.sorted() {
		modified := now.Add(expiredAge)
		if e.expired || e.OwnerID == "" {
			modified = now.Add(-expiredAge)
		}
		blobs = append(blobs, blobapi.Ownership(e.Ownership, modified))
	}
	return blobs, nil
}

// holdOff keeps listing the previous owners of unowned partitions for one TTL after the lease was lost, and reports
// whether it does. After an etcd outage all leases expire together, and the first client back would otherwise take the
// partitions that the others are still reading.
func (c *blobClient) holdOff(group tenure.Group, l *listing) bool {
	c.blobMu.Lock()
	defer c.blobMu.Unlock()
	g := c.blobGroups[group]
	if g.term != nil && g.term != l.term {
		g.holdOffUntil = time.Now().Add(c.keeper.TTL())
	}
	holdsOff := time.Now().Before(g.holdOffUntil)
	if holdsOff {
		// The store does not reclaim a partition whose pending checkpoint has already found the record gone.
		others := slices.DeleteFunc(g.records, func(o tenure.Ownership) bool { return l.own[o.OwnerID] })
		for _, o := range slices.Concat(c.held(group), others) {
			if l.entries[o.PartitionID] == nil {
				l.entries[o.PartitionID] = &entry{Ownership: o}
			}
		}
	}
	g.term, g.records = l.term, g.records[:0]
	for _, e := range l.entries {
		g.records = append(g.records, e.Ownership)
	}
	return holdsOff
}

// checkFailedClaims finds the unowned partitions that the client failed to claim because of their checkpoints, and
// hides them until these are repaired. After an error, it hides them briefly.
func (c *blobClient) checkFailedClaims(ctx context.Context, group tenure.Group, l *listing) {
	c.blobMu.Lock()
	g := c.blobGroups[group]
	outcomes, owner, backsOff := maps.Clone(g.claims), g.lastOwner, time.Since(g.errorAt) < errorBackoff
	c.blobMu.Unlock()
	maps.DeleteFunc(outcomes, func(_ string, outcome claimOutcome) bool { return outcome == settled })
	var hidden []string
	for _, id := range slices.Sorted(maps.Keys(outcomes)) {
		switch e := l.entries[id]; {
		case e != nil && e.OwnerID != "":
			outcomes[id] = settled
		case outcomes[id] == errored && backsOff:
			hidden = append(hidden, id)
		case c.processorStore.IsUnclaimable(ctx, group, id):
			outcomes[id], hidden = unclaimable, append(hidden, id)
		default:
			outcomes[id] = settled
		}
	}
	l.hideUnclaimable(hidden, owner)
	c.blobMu.Lock()
	defer c.blobMu.Unlock()
	maps.Copy(g.claims, outcomes)
}

// listCheckpoints returns a group's checkpoints. For SDKs that need an offset it omits those without one, which
// would fail the whole listing. These SDKs cannot claim such a partition.
func (c *blobClient) listCheckpoints(ctx context.Context, group tenure.Group) ([]blobapi.Blob, error) {
	listed, err := c.processorStore.ListCheckpoints(ctx, group)
	var blobs []blobapi.Blob
	for _, cp := range listed {
		if c.sdk.startsWithoutOffset || record.NullableOffset(cp) != nil {
			blobs = append(blobs, blobapi.Checkpoint(cp))
		}
	}
	return blobs, err
}

func (c *blobClient) readCheckpoint(ctx context.Context, group tenure.Group, id string) (blobapi.Blob, error) {
	read := c.processorStore.ReadCheckpoint
	if c.sdk.probesCheckpoints {
		read = c.processorStore.PeekCheckpoint
	}
	cp, found, err := read(ctx, group, id)
	if err == nil && !found {
		err = blobapi.NotFound()
	}
	return blobapi.Checkpoint(cp), err
}
