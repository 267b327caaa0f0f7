//go:build integration

package eventhubs_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// sendSingly sends one event at a time, and waits until it is handled. It stops once isEnough returns true.
func (s *hubTest) sendSingly(what string, isEnough func() bool) {
	s.t.Helper()

	deadline := time.Now().Add(awaitTimeout)
	for !isEnough() {
		require.True(s.t, time.Now().Before(deadline), "timeout: %s", what)

		s.hub.Append("0", 1)
		s.awaitAll()
	}
}

// A link with a backlog waits 5 ms for further events. One that has caught up must not.
func TestEventHubs_SingleEventIsNotHeldBack(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 5000})

	// The hub runs on this machine, so it has the same clock.
	var delay atomic.Int64
	s.join("a", program{handle: func(_ context.Context, event hubEvent) error {
		delay.Store(int64(time.Since(*event.EnqueuedTime)))
		return nil
	}})
	s.awaitAll()

	// A busy machine delays most events, but not all.
	s.sendSingly("an event arrives within 5 ms", func() bool { return time.Duration(delay.Load()) < 5*time.Millisecond })
	s.requireOnceInOrder()
}

func TestEventHubs_SingleEventsRenewCreditRarely(t *testing.T) {
	t.Parallel()
	const events = 100
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 1})
	s.join("a", program{})
	s.awaitAll()

	before := s.hub.Credit("0").Grants
	s.sendSingly("all events are handled", func() bool { return s.hub.Stats()[0].LastSequenceNumber == events })

	require.Less(t, s.hub.Credit("0").Grants-before, events/10)
}

// The SDK reattaches a link without telling us, and without its credit. Each event would then take a round trip.
func TestEventHubs_ReattachedLinkRegainsCredit(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	s.join("a", program{})

	hasCredit := func() bool { return s.hub.Credit("0").Left > 100 }
	s.sendSingly("the link has credit", hasCredit)

	require.Equal(t, 1, s.hub.DetachLinks())
	s.sendSingly("the new link has credit", hasCredit)
	s.requireOnceInOrder()
}
