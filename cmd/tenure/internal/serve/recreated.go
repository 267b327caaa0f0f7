package serve

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/lease"
)

const (
	// reopenTimeout is how long a client may take to list the checkpoints once its hub is known to have been recreated.
	// Java is the slowest SDK that does so by itself: it waits until its ownerships expire, by default for two minutes,
	// and then for its next round.
	reopenTimeout = 3 * time.Minute

	// reopenInterval is how often the gateway checks that, and how long a check waits for etcd.
	reopenInterval = 10 * time.Second
)

// ErrHubRecreated means that a client owns partitions of a recreated event hub, and has not reopened them in time.
//
// The SDKs reconnect at the deleted hub's offset, which the new hub refuses. Python retries that forever, and so does a
// Go program whose short deadline for receiving hides the error. Neither writes a checkpoint that we could reject.
var ErrHubRecreated = errors.New("the event hub was recreated")

// reopenWait is the wait for a client to list a group's checkpoints after its hub was recreated. It ends with that
// listing, or when the client owns no partition of the group.
type reopenWait struct {
	term   *lease.Term   // of the latest check
	waited time.Duration // counted in checks, so that it stands still while the gateway is paused or etcd is down
}

func (w reopenWait) isOverdue() bool { return w.waited >= reopenTimeout }

// next returns the wait after a successful check.
func (w reopenWait) next(term *lease.Term) reopenWait {
	// After a lost lease, the ages of ownerships start again. Java then needs its whole expiration interval once more.
	if term != w.term && !w.isOverdue() {
		return reopenWait{term: term}
	}

	return reopenWait{term: term, waited: w.waited + reopenInterval}
}

// watchReopening checks the clients until ctx is canceled, and has a program stopped that does not follow its hub.
func (g *gateway) watchReopening(ctx context.Context) {
	for background.Pause(ctx, reopenInterval) {
		for _, c := range g.allClients() {
			c.process.checkReopening(ctx)

			if err := c.process.reopenErr(); err != nil && g.options.StopProgram != nil {
				g.options.StopProgram(err)
			}
		}
	}
}

// checkReopening starts, advances and ends the waits of a client.
func (p *clientProcess) checkReopening(ctx context.Context) {
	// A hung client's store has not noticed who has taken its partitions. Reading the ownerships tells it.
	terms := make(map[tenure.Group]*lease.Term)
	for _, group := range p.store.InDeletedHubs() {
		bounded, cancel := context.WithTimeout(ctx, reopenInterval)
		if l, err := p.readOwnership(bounded, group); err == nil {
			terms[group] = l.term
		}

		cancel()
	}

	stale := p.store.InDeletedHubs()

	p.mu.Lock()
	defer p.mu.Unlock()

	maps.DeleteFunc(p.reopening, func(group tenure.Group, _ reopenWait) bool { return !slices.Contains(stale, group) })

	for _, group := range stale {
		// Without etcd, the client cannot list the checkpoints either.
		if terms[group] == nil {
			continue
		}

		before, isWaiting := p.reopening[group]
		after := before.next(terms[group])
		p.reopening[group] = after

		switch {
		case !isWaiting:
			p.log.Warn("event hub was recreated, waiting for the program to reopen its partitions",
				zap.Stringer("group", group), zap.Duration("timeout", reopenTimeout))
		case after.isOverdue() && !before.isOverdue():
			p.log.Error("program has not reopened the partitions of a recreated event hub",
				zap.Stringer("group", group), zap.String("remedy", "restart the program"))
		}
	}
}

// reopenErr returns [ErrHubRecreated] if one of the client's waits is overdue.
func (p *clientProcess) reopenErr() error {
	// Ask the store, so that a listing ends the error before the next check.
	stale := p.store.InDeletedHubs()

	p.mu.Lock()
	defer p.mu.Unlock()

	for _, group := range stale {
		if p.reopening[group].isOverdue() {
			return fmt.Errorf("%w, and the program has not reopened its partitions of %v within %.0f minutes",
				ErrHubRecreated, group, reopenTimeout.Minutes())
		}
	}

	return nil
}
