package monitor

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

const (
	// pulseInterval is both the interval between probes of etcd and their timeout.
	pulseInterval = 5 * time.Second

	// staleAfter is how long after etcd's last answer the state of the groups becomes stale.
	staleAfter = 3 * pulseInterval
)

// Pulse tracks whether etcd answers and whether a fleet can write. A watch cannot tell, because it is equally silent
// when nothing changes and when etcd is down or out of space.
type Pulse struct {
	// Log receives a line whenever the state changes. Defaults to no logging.
	Log   *zap.Logger
	Delay time.Duration // before the first request

	ask func(context.Context) inspect.Etcd

	mu  sync.Mutex
	now inspect.Etcd
}

// NewPulse returns a Pulse for an etcd that has just answered. ask probes it.
func NewPulse(ask func(context.Context) inspect.Etcd) *Pulse {
	return &Pulse{ask: ask, Log: zap.NewNop(), now: inspect.Etcd{Last: time.Now()}}
}

// Follow probes etcd until ctx is canceled. After a failure it probes more often, to detect recovery quickly.
func (p *Pulse) Follow(ctx context.Context) {
	for pause := p.Delay; background.Pause(ctx, pause); {
		asked := time.Now()
		bounded, cancel := context.WithTimeout(ctx, pulseInterval)
		now := p.ask(bounded)
		cancel()
		if ctx.Err() != nil {
			return
		}

		p.note(asked, now)
		pause = pulseInterval
		if now.Silent != nil {
			pause /= 10
		}
	}
}

// note updates the state.
func (p *Pulse) note(asked time.Time, now inspect.Etcd) {
	p.mu.Lock()
	defer p.mu.Unlock()

	before := p.now
	now.Last = asked
	now.Since = before.Since
	if now.Silent != nil {
		now.Last = before.Last
	}

	if is := trouble(now); is != trouble(before) {
		now.Since = asked
		if is == "" {
			now.Since = time.Time{}
			p.Log.Warn("etcd works again")
		} else {
			p.Log.Warn("etcd cannot be used (will retry)", zap.String("reason", is), zap.Time("last_answer", now.Last),
				zap.Error(now.Silent))
		}
	}

	p.now = now
}

// trouble returns why a fleet cannot use etcd, or "".
func trouble(e inspect.Etcd) string {
	switch {
	case e.Blocked != nil:
		return e.Blocked.What
	case e.Silent != nil:
		return "etcd does not answer"
	}

	return ""
}

// Err returns an error if the state of the groups may be stale.
func (p *Pulse) Err() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if time.Since(p.now.Last) > staleAfter {
		return fmt.Errorf("%w: its last answer was at %s", errNotCurrent, p.now.Last.Format(time.TimeOnly))
	}

	return nil
}

// State returns the state of etcd.
func (p *Pulse) State() inspect.Etcd {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.now
}
