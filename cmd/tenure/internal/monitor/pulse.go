package monitor

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/etcd/session"
)

const (
	// pulseInterval is both the interval between probes of etcd and their timeout.
	pulseInterval = 5 * time.Second

	// staleAfter is how long after etcd's last response the state of the groups becomes stale.
	staleAfter = 3 * pulseInterval
)

// Pulse tracks whether etcd responds and whether a fleet can write. A watch cannot tell, because it is equally silent
// when nothing changes and when etcd is down or out of space.
type Pulse struct {
	// Log receives a line whenever the state changes. Defaults to no logging.
	Log   *zap.Logger
	Delay time.Duration // before the first request

	probe func(context.Context) inspect.Etcd

	mu      sync.Mutex
	state   inspect.Etcd // guarded by mu
	outages []outage     // likewise; the recent ones that have ended, oldest first
}

// outage is a period in which etcd did not respond, and so in which the state of the groups is unknown.
type outage struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// NewPulse returns a Pulse for an etcd that has just responded.
func NewPulse(probe func(context.Context) inspect.Etcd) *Pulse {
	return &Pulse{probe: probe, Log: zap.NewNop(), state: inspect.Etcd{Last: time.Now()}}
}

var errWentBack = errors.New("etcd has lost data: its revision has gone back")

// ResyncAfterLoss returns a probe that also makes the session's mirrors list again if etcd has lost data. Their watches
// would wait in silence for a revision that is now in the future, and the old etcd would look live for a minute.
func ResyncAfterLoss(s *session.Session, probe func(context.Context) inspect.Etcd) func(context.Context) inspect.Etcd {
	return func(ctx context.Context) inspect.Etcd {
		// Take this first. A linearizable read cannot be older than a response that came before it.
		watched := s.WatchedRevision()

		found := probe(ctx)
		if found.Revision > 0 && found.Revision < watched {
			s.Resync(errWentBack)
		}

		return found
	}
}

// Follow probes etcd until ctx is canceled. After a failure it probes more often, to detect recovery quickly.
func (p *Pulse) Follow(ctx context.Context) {
	pause := p.Delay
	for background.Pause(ctx, pause) {
		sentAt := time.Now()
		bounded, cancel := context.WithTimeout(ctx, pulseInterval)
		now := p.probe(bounded)
		cancel()

		// A probe that ctx has interrupted says nothing about etcd.
		if ctx.Err() != nil {
			return
		}

		p.note(sentAt, now)

		pause = pulseInterval
		if now.Unavailable != nil {
			pause /= 10
		}
	}
}

// note updates the state with the result of a probe. Last is when the latest probe that got a response was sent, and
// Since is when the current problem was first seen.
func (p *Pulse) note(sentAt time.Time, now inspect.Etcd) {
	p.mu.Lock()
	defer p.mu.Unlock()

	before := p.state
	now.Last = sentAt
	now.Since = before.Since
	if now.Unavailable != nil {
		now.Last = before.Last
		now.Revision = before.Revision
	}

	if before.Unavailable != nil && now.Unavailable == nil {
		p.outages = lists.Filter(p.outages, func(o outage) bool { return sentAt.Sub(o.To) < inspect.TimelineLength })
		p.outages = append(p.outages, outage{From: before.Last, To: sentAt})
	}

	if reason := problemOf(now); reason != problemOf(before) {
		now.Since = sentAt
		if reason == "" {
			now.Since = time.Time{}
			p.Log.Warn("etcd works again")
		} else {
			p.Log.Warn("etcd cannot be used (will retry)", zap.String("reason", reason),
				zap.Time("last_response", now.Last), zap.Error(now.Unavailable))
		}
	}

	p.state = now
}

// problemOf returns why a fleet cannot use etcd, or "".
func problemOf(e inspect.Etcd) string {
	switch {
	case e.Blocked != nil:
		return e.Blocked.What
	case e.Unavailable != nil:
		return "etcd does not respond"
	}

	return ""
}

// Err returns an error if the state of the groups may be stale.
func (p *Pulse) Err() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if time.Since(p.state.Last) > staleAfter {
		return fmt.Errorf("%w: its last response was at %s", errNotCurrent, p.state.Last.Format(time.TimeOnly))
	}

	return nil
}

// IsUp reports whether etcd responds, and is not known to reject writes, as when it is full.
func (p *Pulse) IsUp() bool {
	state := p.State()
	return p.Err() == nil && (state.Blocked == nil || state.IsSlow)
}

// State returns the state of etcd.
func (p *Pulse) State() inspect.Etcd {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.state
}

// recentOutages returns the outages that a chart of the groups' past can contain.
func (p *Pulse) recentOutages() []outage {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.outages
}
