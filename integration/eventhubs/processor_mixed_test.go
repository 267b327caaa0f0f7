//go:build integration

package eventhubs_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// Both are members, so each move waits for the last checkpoint.
func TestNewProcessor_SharesGroupWithConsumer(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})

	// Partitions move from a Processor to a consumer, at a join and at an exit.
	p := s.joinProcessor("p", processorProgram{starts: fromEarliest})
	s.awaitShares(map[string]int{"p": 4})
	c := s.join("c", program{})
	s.awaitShares(map[string]int{"p": 2, "c": 2})
	p.stop()
	s.awaitShares(map[string]int{"c": 4})

	// They move back in the same ways.
	q := s.joinProcessor("q", processorProgram{})
	s.awaitShares(map[string]int{"c": 2, "q": 2})
	c.stop()
	s.awaitShares(map[string]int{"q": 4})

	q.awaitAllAndStop(s)
	s.requireOnceInOrder()
}

// A client of the gateway is no member. Moves may repeat events, but lose none.
func TestNewProcessor_SharesGroupWithClientOfGateway(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	gateway := s.gatewayStartingAt("earliest")

	// Partitions move from a Processor to the gateway's client, at a join and at an exit.
	p := s.joinProcessor("p", processorProgram{starts: fromEarliest})
	s.awaitOwners(map[string]int{"p": 4})
	x := s.startProcessorOn("x", gateway.store)
	s.awaitOwners(map[string]int{"p": 2, "x": 2})
	p.stop()
	s.awaitOwners(map[string]int{"x": 4})

	// They move back in the same ways.
	q := s.joinProcessor("q", processorProgram{})
	s.awaitOwners(map[string]int{"x": 2, "q": 2})
	x.stop()
	gateway.stop()
	s.awaitOwners(map[string]int{"q": 4})

	q.awaitAllAndStop(s)
	t.Logf("%d events were repeated", s.requireNoneLost())
}

// With these levels, Event Hubs itself disconnects the reader of a former owner.
func TestNewProcessor_ReadsAtLevelOfFencingToken(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})

	tokens := make(map[string]int64)
	noteToken := func(event balancer.Event) {
		s.mu.Lock()
		defer s.mu.Unlock()

		if event.Kind == balancer.EventClaimed {
			tokens[event.Partition] = event.FencingToken
		}
	}

	s.joinProcessor("p", processorProgram{starts: fromEarliest, member: balancer.Options{OnEvent: noteToken}})
	s.await("all partitions are claimed and read", func() bool { return len(tokens) == 4 && len(s.handled) == 4 })

	s.mu.Lock()
	want := maps.Clone(tokens)
	s.mu.Unlock()
	require.Equal(t, want, s.epochs())
}

// The hub would refuse an SDK's Processor that steals a partition whose link has a higher level than its own.
func TestNewProcessor_ReadsAtLevelZeroBesideSDKProcessor(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})

	x := s.startProcessor("x")
	s.awaitOwners(map[string]int{"x": 4})
	s.joinProcessor("p", processorProgram{starts: fromEarliest})
	s.awaitOwners(map[string]int{"x": 2, "p": 2})
	require.Equal(t, []int64{0}, slices.Compact(s.ownerLevels()["p"]))

	// The SDK's Processor stops. A Processor that joins now reads at a higher level.
	x.stop()
	s.awaitOwners(map[string]int{"p": 4})
	s.joinProcessor("q", processorProgram{})
	s.awaitShares(map[string]int{"p": 2, "q": 2})

	levels := s.ownerLevels()["q"]
	require.NotEmpty(t, levels)
	require.Positive(t, slices.Min(levels))

	s.awaitAll()
	t.Logf("%d events were repeated", s.requireNoneLost())
}

// The link of a former owner has prefetched events, which the owner level cannot take back.
func TestNewProcessor_ReturnsNoEventsAfterTakeover(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	link := faultproxy.New(t, strings.TrimPrefix(s.etcd[0], "http://"))

	a := s.openProcessor("a", processorProgram{
		starts: fromEarliest, endpoints: []string{"http://" + link.Addr()}, member: balancer.Options{LeaseTTL: expiringTTL},
	})
	require.EqualValues(t, 0, a.handleNext("0"))

	// a loses etcd, and b takes over once the lease has expired.
	link.Cut()
	b := s.openProcessor("b", processorProgram{})
	require.EqualValues(t, 1, b.handleNext("0"))

	// a cannot know that. Its program asks for the events that are ready, and gets none.
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()

	events, err := a.partitions["0"].ReceiveEvents(expired, 1, nil)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.Empty(t, events)

	// When etcd is back, the program learns that the partition has moved.
	link.Heal(faultproxy.DropHeld)
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()

	_, err = a.partitions["0"].ReceiveEvents(ctx, 1, nil)
	var moved *azeventhubs.Error
	require.ErrorAs(t, err, &moved)
	require.Equal(t, azeventhubs.ErrorCodeOwnershipLost, moved.Code)
}
