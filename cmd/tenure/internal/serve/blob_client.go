package serve

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

const (
	// These bound what a client can make the gateway remember. The last two are per group.
	maxGroups     = 256
	maxPartitions = 4096
	maxContainers = 16

	// errorBackoff is how long a partition stays hidden after its claim returned an error.
	errorBackoff = 5 * time.Second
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
	owners     map[string]map[*connection]bool // the connections that have carried each owner ID's claims
	lastOwner  string                          // of the latest claim
	containers map[string]bool                 // that noteContainer has compared with the group's

	// claims holds the outcome of the latest claim of each partition that a request has named.
	claims  map[string]claimOutcome
	errorAt time.Time // when a claim last returned an error

	// For holdOff:
	term         *lease.Term                 // of the latest listing
	records      map[string]tenure.Ownership // of the latest listing, with the client's claims and releases since
	holdOffUntil time.Time                   // until then, other owners may still be reclaiming their partitions
}

type claimOutcome int

const (
	succeeded claimOutcome = iota // or there was no claim yet
	failed                        // another owner won, or the client cannot start at the partition's checkpoint
	errored                       // the store returned an error
)

// admit returns an error if a request would exceed the limits. Otherwise the group's state exists afterwards.
func (c *blobClient) admit(q *blobRequest) error {
	c.blobMu.Lock()
	defer c.blobMu.Unlock()

	g := c.blobGroups[q.Group]
	if g == nil {
		if len(c.blobGroups) == maxGroups {
			return blobUnsupported("the client already uses %d consumer groups, which is the limit", maxGroups)
		}

		g = &blobGroup{
			owners:     make(map[string]map[*connection]bool),
			containers: make(map[string]bool),
			claims:     make(map[string]claimOutcome),
			records:    make(map[string]tenure.Ownership),
		}

		c.blobGroups[q.Group] = g
	}

	isListing := q.Operation == opListOwnership || q.Operation == opListCheckpoints
	if _, found := g.claims[q.PartitionID]; !found && !isListing {
		if len(g.claims) == maxPartitions {
			return blobUnsupported("the client already uses %d partitions of the group, which is the limit", maxPartitions)
		}

		g.claims[q.PartitionID] = succeeded
	}

	return nil
}

// claim claims, renews or releases a partition.
func (c *blobClient) claim(ctx context.Context, o tenure.Ownership, from *connection) (tenure.Ownership, error) {
	if o.OwnerID == "" {
		return o, c.release(ctx, o)
	}

	if ended := c.noteOwner(o, from); len(ended) > 0 {
		released, err := c.processorStore.Release(ctx, ended...)
		c.log.Info("client restarted, released its previous partitions", zap.Int("partitions", released), zap.Error(err))
	}

	c.blobMu.Lock()
	g := c.blobGroups[o.Group]
	last := g.claims[o.PartitionID]
	c.blobMu.Unlock()

	// The store would write the claim, find the checkpoint unusable again, and delete the claim.
	if last != succeeded && c.processorStore.IsUnclaimable(ctx, o.Group, o.PartitionID) {
		return o, blobRejected("the checkpoint of partition %q is corrupt or has no offset", o.PartitionID)
	}

	won, err := c.processorStore.ClaimOwnership(ctx, []tenure.Ownership{o})

	c.blobMu.Lock()
	defer c.blobMu.Unlock()

	switch {
	case len(won) > 0:
		g.claims[o.PartitionID] = succeeded
		g.records[o.PartitionID] = won[0]
		return won[0], nil

	case err != nil:
		g.claims[o.PartitionID] = errored
		g.errorAt = time.Now()
		return o, err
	}

	g.claims[o.PartitionID] = failed

	return o, blobRejected("partition %q was not claimed", o.PartitionID)
}

// release releases a partition. As on Blob storage, the etag must match: Python releases a partition whenever a reader
// closes, even if another Processor of the same process has taken it.
func (c *blobClient) release(ctx context.Context, o tenure.Ownership) error {
	released, err := c.processorStore.Release(ctx, o)
	if released == 0 {
		return blobRejected("this client does not own partition %q with that etag", o.PartitionID)
	}

	c.blobMu.Lock()
	defer c.blobMu.Unlock()

	delete(c.blobGroups[o.Group].records, o.PartitionID)

	return err
}

// noteOwner records which connection carried a claim. A new owner ID means that the program has restarted, or runs a
// second Processor. noteOwner then returns the ownerships of the earlier IDs whose connections are all closed.
func (c *blobClient) noteOwner(o tenure.Ownership, from *connection) (ended []tenure.Ownership) {
	c.blobMu.Lock()
	defer c.blobMu.Unlock()

	g := c.blobGroups[o.Group]
	g.lastOwner = o.OwnerID
	forgetClosed := func(connections map[*connection]bool) {
		maps.DeleteFunc(connections, func(conn *connection, _ bool) bool { return conn.closed.Load() })
	}

	if g.owners[o.OwnerID] == nil {
		for earlier, connections := range g.owners {
			forgetClosed(connections)
			owned := slices.DeleteFunc(c.owned(o.Group), func(o tenure.Ownership) bool { return o.OwnerID != earlier })
			if len(owned) == 0 || len(connections) == 0 {
				delete(g.owners, earlier)
				ended = append(ended, owned...)
				continue
			}

			c.log.Warn("several Processors share this gateway, their checkpoints are not fenced against each other",
				zap.Stringer("group", o.Group), zap.Strings("owners", []string{earlier, o.OwnerID}),
				zap.String("remedy", "run one gateway for each process"))
		}

		g.owners[o.OwnerID] = make(map[*connection]bool)
	}

	if connections := g.owners[o.OwnerID]; !connections[from] {
		forgetClosed(connections)
		connections[from] = true
	}

	return ended
}

// noteContainer warns if the group was last used with another container. On Blob storage each container has its own
// ownerships and checkpoints, so programs use one per application, or a new one to read everything again.
func (c *blobClient) noteContainer(ctx context.Context, group tenure.Group, container string) {
	c.blobMu.Lock()
	noted := c.blobGroups[group].containers
	isNew := !noted[container] && len(noted) < maxContainers
	if isNew {
		noted[container] = true
	}

	c.blobMu.Unlock()

	if !isNew {
		return
	}

	session := c.store.Session()
	key := session.Keys.Control(group, record.ControlContainer)
	value := string(record.Encode(record.Container{Name: container}))
	isSame := []clientv3.Cmp{clientv3.Compare(clientv3.Value(key), "=", value)}
	answer, err := session.Txn.Commit(ctx, isSame, nil, []clientv3.Op{clientv3.OpGet(key), clientv3.OpPut(key, value)})
	if err != nil {
		// The next request tries again.
		c.blobMu.Lock()
		delete(noted, container)
		c.blobMu.Unlock()

		return
	}

	if answer.Succeeded {
		return
	}

	if previous, _ := record.Decode[record.Container](answer.Record(0).GetValue()); previous.Name != "" {
		c.log.Warn("group was used with another container, both share its partitions and checkpoints",
			zap.Stringer("group", group), zap.Strings("containers", []string{previous.Name, container}),
			zap.String("remedy", "give each application its own consumer group; to read again, use tenure checkpoint reset"))
	}
}

// list returns a group's ownerships.
func (c *blobClient) list(ctx context.Context, group tenure.Group) ([]blob, error) {
	l, err := c.listOwnership(ctx, group)
	if err != nil {
		return nil, err
	}

	holdsOff := c.holdOff(group, l)
	c.hideFailedClaims(ctx, group, l)
	if !holdsOff {
		if c.sdk.takesOffers {
			l.offer()
		}

		l.expireExcess()
	}

	blobs := make([]blob, 0, len(l.entries))
	for _, o := range l.sorted() {
		if o.OwnerID == "" {
			o.LastModifiedTime = l.at.Add(-etcdstore.ExpiredAge)
		}

		blobs = append(blobs, ownershipBlob(*o, o.LastModifiedTime))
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

	g.term = l.term

	// This includes the client's own: the store does not reclaim a partition whose pending checkpoint has already found
	// the record gone.
	holdsOff := time.Now().Before(g.holdOffUntil)
	for id, o := range g.records {
		if holdsOff && l.entries[id] == nil {
			o.LastModifiedTime = l.at
			l.entries[id] = &o
		}
	}

	clear(g.records)
	for id, o := range l.entries {
		g.records[id] = *o
	}

	return holdsOff
}

// hideFailedClaims hides the unowned partitions that the client has failed to claim because of their checkpoints, until
// these are repaired. After an error, it hides them briefly.
func (c *blobClient) hideFailedClaims(ctx context.Context, group tenure.Group, l *listing) {
	c.blobMu.Lock()
	g := c.blobGroups[group]
	outcomes := maps.Clone(g.claims)
	owner := g.lastOwner
	backsOff := time.Since(g.errorAt) < errorBackoff
	c.blobMu.Unlock()

	var hidden []string
	for _, id := range slices.Sorted(maps.Keys(outcomes)) {
		isOwned := l.entries[id] != nil && l.entries[id].OwnerID != ""
		if outcomes[id] == succeeded || isOwned {
			continue
		}

		if (outcomes[id] == errored && backsOff) || c.processorStore.IsUnclaimable(ctx, group, id) {
			hidden = append(hidden, id)
		}
	}

	l.hideUnclaimable(hidden, owner)
}

// listCheckpoints returns a group's checkpoints. For SDKs that need an offset it omits those without one, which
// would fail the whole listing. These SDKs cannot claim such a partition.
func (c *blobClient) listCheckpoints(ctx context.Context, group tenure.Group) ([]blob, error) {
	listed, err := c.processorStore.ListCheckpoints(ctx, group)
	var blobs []blob
	for _, cp := range listed {
		if c.sdk.startsWithoutOffset || record.NullableOffset(cp) != nil {
			blobs = append(blobs, checkpointBlob(cp))
		}
	}

	return blobs, err
}

func (c *blobClient) readCheckpoint(ctx context.Context, group tenure.Group, id string) (blob, error) {
	read := c.processorStore.ReadCheckpoint
	if c.sdk.probesCheckpoints {
		read = c.processorStore.PeekCheckpoint
	}

	cp, found, err := read(ctx, group, id)
	if err == nil && !found {
		err = blobNotFound()
	}

	return checkpointBlob(cp), err
}
