package etcdstore

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/session"
)

// ProcessorStore is a checkpoint store with the four calls of the Event Hubs SDKs: [ProcessorStore.ListOwnership],
// [ProcessorStore.ClaimOwnership], [ProcessorStore.ListCheckpoints] and [ProcessorStore.UpdateCheckpoint]. It takes and
// returns plain records, and does not depend on any SDK. Package etcdstore/checkpointstore adapts it to the Go SDK, and
// "tenure serve" to those of other languages. New programs that need no SDK are simpler with [Store.Claim].
//
// Its caller is a Processor: the part of an SDK that balances partitions. In each round, a Processor lists the
// ownerships, and claims its share with the listed ETags, which also renews the claims that it has. For each partition
// that it has gained, it then lists the checkpoints and starts a reader, which updates the checkpoint as it goes.
//
// Blob storage is the specification: a program that is correct there is correct here. The store adds two things:
//
//   - Ownerships are attached to the [Store]'s lease, so they end with their process. They also end if etcd is
//     unreachable for the lease TTL, even if the Processor's own expiration is longer.
//   - Checkpoints are fenced, although a checkpoint does not say which reader has written it. The store remembers what
//     its process has claimed and listed, and rejects checkpoints that would undo another writer's.
//
// So use one ProcessorStore for all calls of a Processor, and do not share it with another Processor. The other methods
// are for servers that run a store on behalf of a client. All methods are safe for concurrent use, and retry transient
// failures until their context is canceled.
type ProcessorStore struct {
	store   *Store
	session *session.Session
	options ProcessorOptions

	claiming *semaphore.Weighted // held during claims, so that readers follow them in etcd's order

	mu     sync.Mutex // guards the following fields, and all groups and readers
	groups map[tenure.Group]*processorGroup

	startBackground func() // starts report and watchHubs, once
}

// ProcessorOptions configures [NewProcessorStore]. A Processor in the same process needs none of them, except perhaps
// Stream and Host. Most of the others adapt the store to a particular SDK behind "tenure serve".
type ProcessorOptions struct {
	// UnfencedCheckpoints makes the last write win, regardless of the writer, as in other stores. Defaults to false.
	UnfencedCheckpoints bool

	// Stream returns the creation time of a group's event hub as text, or "" if it is unknown. The store records it in
	// each checkpoint, and lists a checkpoint of an earlier hub as the position before the first event, so that the new
	// hub is read from the beginning. Defaults to nil, which attributes all checkpoints to the current hub.
	Stream func(context.Context, tenure.Group) string

	// NeedsOffset must be set for Processors that start at a checkpoint's offset and ignore its sequence number. They
	// cannot claim a partition whose checkpoint has no offset, because they would start at the wrong position. Defaults
	// to false.
	NeedsOffset bool

	// ForwardOnly rejects checkpoints below the one that the first claim found, and below that of an unowned partition.
	// Defaults to false, so that a program can rewind a partition.
	ForwardOnly bool

	// UnknownReaders is for a process that may have readers from before this store. It implies ForwardOnly. Another
	// writer's checkpoint must then be listed before it is replaced, or the first write gets a conflict. Defaults to
	// false.
	UnknownReaders bool

	// ConfirmRenewals makes a renewal that is not overdue a linearizable read, so the ownership keeps its ETag.
	// Defaults to false: each renewal is written.
	ConfirmRenewals bool

	// ExpireSkipped lists an ownership to its own process with [ExpiredAge] once the owner has renewed others for two
	// rounds without it. JavaScript renews only what it reads, and reopens a partition only when it has expired. Defaults
	// to false, which Java needs: it does not renew a partition while it opens it, and would open it twice.
	ExpireSkipped bool

	// FirstCheckpoint is called when a claim wins a partition that has no checkpoint. Unless it returns zero, the store
	// writes that position before it grants the partition, so that all later owners start there. Defaults to none.
	FirstCheckpoint func(ctx context.Context, group tenure.Group, partitionID string) (tenure.Position, error)

	// Reason is stored in each ownership, and is informational. Defaults to what the store can infer.
	Reason string

	// Host is the Processor's machine or pod, and is stored in each ownership. Defaults to none.
	Host string
}

// partitionKey identifies a partition.
type partitionKey struct {
	group tenure.Group
	id    string
}

func partitionOf(o tenure.Ownership) partitionKey {
	return partitionKey{group: o.Group, id: o.PartitionID}
}

// processorGroup is what the process has done in a consumer group.
type processorGroup struct {
	readers map[string]*reader // by partition ID

	round time.Duration // the length of the Processor's round, as measured by the latest renewal

	hub      string // the latest result of ProcessorOptions.Stream that was not ""
	hubAsked bool   // whether Stream has been called

	// absent is the fence of all partitions without a reader. They had no checkpoint in any listing, but a listing may
	// still have opened them. It is nil before the first listing.
	absent *fence
}

// reader stands for all readers that the process has, or has had, for one partition. It outlives renewals, lost leases,
// and the loss of the partition.
type reader struct {
	state     readerState
	fence     fence              // decides which of their checkpoints may be written
	ownership processorOwnership // zero before the first claim

	// unowned is held during a write without a claim, so that the fence sees what each one has read, in order.
	unowned *semaphore.Weighted
}

// readerState is what the store can tell from its calls about whether the process reads a partition.
type readerState int

const (
	// readerIdle means that the process has not tried to write a checkpoint. It may only have listed the partition
	// together with others.
	readerIdle readerState = iota

	// readerActive means that it has tried to write one, so a reader is open or has been.
	readerActive

	// readerUnclaimed is like readerActive, but the process has never claimed the partition, and its checkpoints are
	// accepted because there is no owner. The store states that in its processor record.
	readerUnclaimed

	// readerTool is the temporary reader of a write by a process that has no readers, and only sets a position.
	readerTool
)

// readerInput is something that happens to a reader.
type readerInput int

const (
	triedToWrite      readerInput = iota // the process has passed a checkpoint to the fence
	wroteWithoutClaim                    // a checkpoint was stored, and the process has never claimed the partition
	gotOwner                             // this process or another one has claimed the partition
)

// next is the table of transitions. All other inputs leave the state as it is.
func (s readerState) next(input readerInput) readerState {
	switch {
	case s == readerIdle && input == triedToWrite:
		return readerActive
	case s == readerActive && input == wroteWithoutClaim:
		return readerUnclaimed
	case s == readerUnclaimed && input == gotOwner:
		return readerActive
	}

	return s
}

// NewProcessorStore returns the checkpoint store of one Processor. It sends no request. options may be nil.
//
// Each ProcessorStore needs a [Store] of its own, on which nothing else claims partitions or writes checkpoints: it
// takes all of that store's writes for its own readers'. It is closed with the store.
func NewProcessorStore(store *Store, options *ProcessorOptions) *ProcessorStore {
	if options == nil {
		options = &ProcessorOptions{}
	}

	p := &ProcessorStore{
		store:    store,
		session:  store.session,
		options:  *options,
		claiming: semaphore.NewWeighted(1),
		groups:   make(map[tenure.Group]*processorGroup),
	}

	p.options.ForwardOnly = options.ForwardOnly || options.UnknownReaders
	p.startBackground = sync.OnceFunc(func() {
		p.session.Go(p.report)
		p.session.Go(p.watchHubs)
	})

	return p
}

// group returns the state of a group. The caller must hold the mutex.
func (p *ProcessorStore) group(name tenure.Group) *processorGroup {
	if p.groups[name] == nil {
		p.groups[name] = &processorGroup{readers: make(map[string]*reader)}
	}

	return p.groups[name]
}

// reader returns the reader of a partition, and creates it if necessary.
func (g *processorGroup) reader(id string) *reader {
	if g.readers[id] == nil {
		g.readers[id] = &reader{unowned: semaphore.NewWeighted(1)}

		// Earlier listings showed no checkpoint for the partition, and may have started a reader.
		if g.absent != nil {
			g.readers[id].fence = *g.absent
		}
	}

	return g.readers[id]
}

// askHub identifies a group's event hub. If the hub does not respond, it returns the last known result, or "".
func (p *ProcessorStore) askHub(ctx context.Context, name tenure.Group) string {
	if p.options.Stream == nil {
		return ""
	}

	hub := p.options.Stream(ctx, name)

	p.mu.Lock()
	defer p.mu.Unlock()

	g := p.group(name)
	g.hubAsked = true
	if hub != "" {
		g.hub = hub
	}

	return g.hub
}

// knownHub is askHub, but asks only once.
func (p *ProcessorStore) knownHub(ctx context.Context, name tenure.Group) string {
	p.mu.Lock()
	g := *p.group(name)
	p.mu.Unlock()

	if g.hubAsked {
		return g.hub
	}

	return p.askHub(ctx, name)
}

// hubInterval is how often the store checks whether the event hubs have been recreated.
const hubInterval = time.Minute

// watchHubs identifies the hub of each group regularly, until the store is closed. If a hub is recreated, Python
// reconnects at its old offset without listing the checkpoints, and would silently skip the new hub's first events.
func (p *ProcessorStore) watchHubs() {
	ctx := p.session.Context()
	ticker := time.NewTicker(hubInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}

		p.mu.Lock()
		names := slices.Collect(maps.Keys(p.groups))
		p.mu.Unlock()

		for _, name := range names {
			p.askHub(ctx, name)
		}
	}
}
