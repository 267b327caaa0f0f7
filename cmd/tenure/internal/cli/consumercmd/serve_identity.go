package consumercmd

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/background"
)

const (
	// identityInterval is how often a hub is asked with the Azure identity, once it has responded.
	identityInterval = 15 * time.Second

	// Until then, the pause doubles between these limits. The machine may have no identity, or one that cannot read
	// the hub.
	identityMinBackoff = 2 * time.Second
	identityMaxBackoff = 10 * time.Minute

	// identityTimeout bounds one query, with the search for an identity and the request for its token.
	identityTimeout = time.Minute
)

// identityWatch learns the creation times of event hubs with the Azure identity. It asks in the background: the machine
// may have no identity, or not the program's, and finding that out takes seconds, for which running groups must not
// wait.
//
// So a reader may start at a deleted hub's checkpoint before the first response. Its own checkpoints then name the
// deleted hub too, and the store rejects them once it knows better. The next reader starts at the new hub's first
// event.
type identityWatch struct {
	ask func(ctx context.Context, group tenure.Group) (generation string, err error)
	log *zap.Logger

	mu          sync.Mutex
	generations map[tenure.Group]string // by namespace and event hub; "" unless the latest query has succeeded
	stops       []func()                // of the goroutines, one for each entry of generations
}

// generation returns the creation time of a group's hub, or "" if it is unknown. The first call starts the queries.
func (w *identityWatch) generation(ctx context.Context, group tenure.Group) string {
	w.mu.Lock()
	defer w.mu.Unlock()

	generation, isWatched := w.generations[hubOf(group)]
	if !isWatched {
		w.generations[hubOf(group)] = ""
		w.stops = append(w.stops,
			background.Start(context.WithoutCancel(ctx), func(ctx context.Context) { w.watch(ctx, group) }))
	}

	return generation
}

// watch queries a group's hub until ctx is canceled.
func (w *identityWatch) watch(ctx context.Context, group tenure.Group) {
	hasResponded := false
	backoff := identityMinBackoff

	for {
		bounded, cancel := context.WithTimeout(ctx, identityTimeout)
		generation, err := w.ask(bounded, group)
		cancel()

		w.mu.Lock()
		w.generations[hubOf(group)] = generation
		w.mu.Unlock()

		pause := identityInterval
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			hasResponded = true
		case hasResponded:
			warnOfSilentHub(w.log, group, err)
		default:
			w.log.Debug("event hub cannot be read with an Azure identity",
				zap.String("event_hub", group.Stream), zap.Error(err))

			pause = backoff
			backoff = min(2*backoff, identityMaxBackoff)
		}

		if !background.Pause(ctx, pause) {
			return
		}
	}
}

// close ends the queries. No call of generation may follow.
func (w *identityWatch) close() {
	w.mu.Lock()
	stops := w.stops
	w.mu.Unlock()

	for _, stop := range stops {
		stop()
	}
}
