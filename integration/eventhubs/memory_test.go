//go:build integration

package eventhubs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// Events are large, and their handler is slow. The consumer requests only as many events as fit into BufferBytes.
func TestEventHubs_BufferBytesBoundsMemory(t *testing.T) {
	t.Parallel()
	const (
		partitions = 4
		events     = 50 // per partition
		size       = 100 << 10
		buffer     = 1 << 20
		maxEvents  = buffer/size + partitions // Each partition may exceed the limit by one event.
	)
	s := newHubTest(t, hubsim.Options{Partitions: partitions, Events: partitions * events, BodySize: size})
	p := program{handle: sleepHandler(5 * time.Millisecond)}
	p.options.BufferBytes = buffer
	a := s.join("a", p)
	largest := 0
	for done := 0; done < partitions*events; {
		sent := 0
		for _, partition := range s.hub.Stats() {
			sent += int(partition.Sent)
		}
		s.mu.Lock()
		done = 0
		for _, handled := range s.handled {
			done += len(handled)
		}
		s.mu.Unlock()
		largest = max(largest, sent-done)
	}
	t.Logf("at most %d events were sent and not handled", largest)
	require.LessOrEqual(t, largest, maxEvents)
	a.stop()
	s.requireOnceInOrder()
}
