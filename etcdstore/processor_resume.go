package etcdstore

import (
	"cmp"
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// Resume tells a new store that the Processor used another store before, and may still have open readers. Pass the
// latest ownerships that the earlier store returned, with an empty OwnerID for any that were lost or relinquished. Then
// claim the others with their ETags. If another owner or a tool has written in the meantime, the store rejects these
// readers' checkpoints as the earlier store would have. It cannot detect a deleted checkpoint.
func (p *ProcessorStore) Resume(previous ...tenure.Ownership) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, o := range previous {
		p.resumed[partitionOf(o)] = o
	}
}

// firstFence returns the fence for the store's first claim of a partition. etag is what the Processor passed to it.
func (p *ProcessorStore) firstFence(ctx context.Context, claim *Claim, etag string) fence {
	at := partitionOf(claim.Record())
	found := startOf(claim)

	f := fence{known: found.position, foreign: found.revision}
	if p.options.ForwardOnly {
		f.floor = found.position
	}

	p.mu.Lock()
	was, isResumed := p.resumed[at]
	p.mu.Unlock()

	if !isResumed && !p.options.UnknownReaders {
		return f
	}

	// Readers may be open already, and have taken any of the checkpoints up to this one as their start. Their process
	// lists no checkpoints, so the store has not yet asked for the hub.
	hub := p.knownHub(ctx, at.group)
	f.hub = cmp.Or(found.position.Generation(), hub)
	f.floor = found.position

	start, _, _ := claim.StartCheckpoint()
	previousClaim, _ := record.ParseETag(was.ETag)
	isOpen := was.OwnerID != "" && was.ETag == etag

	switch {
	case found.revision == 0:
		// There is no checkpoint that a reader could undo.

	case found.revision < previousClaim:
		// The readers have started at this checkpoint or have written it.

	case start.OwnerID == claim.Record().OwnerID:
		// The client repeats the checkpoints that were not acknowledged, so 9 may follow the stored 10. But it does not
		// repeat those from before its previous claim.
		if isResumed {
			f.floor = p.positionAt(ctx, at, previousClaim, found.position)
		}

	case isOpen:
		// Another writer has left a checkpoint while the reader was open. It may be a reset, and we do not know how far
		// the reader had come.
		f.state = overtaken
		f.lowerCeiling(tenure.Position{})

	case isResumed:
		// The Processor knows that it has lost the partition.
		f.state = reported

	default:
		// The store knows nothing of the readers, so one of them may not have seen this checkpoint.
		f.state = overtaken
	}

	return f
}

// positionAt returns a partition's checkpoint as of a revision, or zero if it had none. It returns fallback if etcd no
// longer has that revision.
func (p *ProcessorStore) positionAt(
	ctx context.Context, at partitionKey, revision int64, fallback tenure.Position,
) tenure.Position {
	key := p.session.Keys.Key(at.group, record.KindCheckpoint, at.id)
	response, err := p.session.Txn.Get(ctx, key, clientv3.WithRev(revision))
	if err != nil {
		return fallback
	}

	if len(response.Kvs) == 0 {
		return tenure.Position{}
	}

	return p.sightingOf(response.Kvs[0]).position
}
