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

// identityWatch describes event hubs with the Azure identity. It asks in the background: the machine may have no
// identity, or not the program's, and finding that out takes seconds, which each request must not wait for.
//
// Requests wait only for a hub's first query, until hubTimeout after its start. Otherwise a program that is restarted
// because its hub was recreated would open the deleted hub's checkpoints again, and be stopped again.
//
// If that query is slower, a reader may still start at such a checkpoint. Its own checkpoints then name the deleted hub
// too, and the store rejects them once it knows better. The next reader starts at the new hub's first event.
type identityWatch struct {
	ask func(ctx context.Context, group tenure.Group) (hubDescription, error)
	log *zap.Logger

	mu    sync.Mutex
	hubs  map[tenure.Group]*watchedHub // by namespace and event hub
	stops []func()                     // of the goroutines, one for each entry of hubs
}

// watchedHub is the state of one hub's queries.
type watchedHub struct {
	latest     hubDescription // guarded by the watch's mutex; zero unless the latest query has succeeded
	asked      chan struct{}  // closed after the first query
	awaitUntil time.Time      // how long requests wait for that
}

// describe returns the result of the latest query of a group's hub. The first call starts the queries.
func (w *identityWatch) describe(ctx context.Context, group tenure.Group) hubDescription {
	w.mu.Lock()
	hub := w.hubs[hubOf(group)]
	if hub == nil {
		hub = &watchedHub{asked: make(chan struct{}), awaitUntil: time.Now().Add(hubTimeout)}
		w.hubs[hubOf(group)] = hub
		w.stops = append(w.stops,
			background.Start(context.WithoutCancel(ctx), func(ctx context.Context) { w.watch(ctx, group, hub) }))
	}

	w.mu.Unlock()

	select {
	case <-hub.asked:
	case <-time.After(time.Until(hub.awaitUntil)):
	case <-ctx.Done():
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	return hub.latest
}

// watch queries a group's hub until ctx is canceled.
func (w *identityWatch) watch(ctx context.Context, group tenure.Group, hub *watchedHub) {
	markAsked := sync.OnceFunc(func() { close(hub.asked) })
	hasResponded := false
	backoff := identityMinBackoff

	for {
		bounded, cancel := context.WithTimeout(ctx, identityTimeout)
		latest, err := w.ask(bounded, group)
		cancel()

		w.mu.Lock()
		hub.latest = latest
		w.mu.Unlock()
		markAsked()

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

// close ends the queries. No call of describe may follow.
func (w *identityWatch) close() {
	w.mu.Lock()
	stops := w.stops
	w.mu.Unlock()

	for _, stop := range stops {
		stop()
	}
}
