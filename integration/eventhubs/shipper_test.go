//go:build integration

package eventhubs_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

func TestShipperExample_JoinAndDeployRepeatNothing(t *testing.T) {
	t.Parallel()
	shipper := build.Require(t, buildShipper)
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})

	// The destination rejects some requests, and is slow with others, so each drain finds unacknowledged events.
	var requests atomic.Int64
	url := s.startDestination(func(*http.Request, []hubsim.Body) (accepts bool) {
		n := requests.Add(1)
		if n%2 == 0 {
			<-time.After(300 * time.Millisecond)
		}
		return n%5 != 0
	})

	// A second process joins the first, which a deploy then stops.
	first := s.startExample(shipper, t.TempDir(), "DESTINATION_URL="+url+"/first")
	s.awaitShares(map[string]int{"first": 4})
	second := s.startExample(shipper, t.TempDir(), "DESTINATION_URL="+url+"/second")
	s.awaitShares(map[string]int{"first": 2, "second": 2})
	first.Terminate(t)
	s.awaitShares(map[string]int{"second": 4})
	s.awaitAll()
	second.Terminate(t)

	// The destination has each event up to the checkpoint once.
	for _, partition := range []string{"0", "1", "2", "3"} {
		shipped := s.shipped(partition)
		require.Equal(t, harness.NumbersBelow(len(shipped)), shipped, "partition %s", partition)
		awaitCheckpoint(t, s, partition, slices.Max(shipped))
	}
}

func TestShipperExample_CrashLosesNoUnansweredEvent(t *testing.T) {
	t.Parallel()
	shipper := build.Require(t, buildShipper)
	const events = 3000
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	s.hub.Append("0", events)

	// The destination never answers the first process's request with event 1200, nor its retries.
	var oldestWithheld atomic.Int64
	url := s.startDestination(func(r *http.Request, batch []hubsim.Body) (accepts bool) {
		if r.URL.Path != "/first" || !slices.Contains(batch, hubsim.Body{Partition: "0", N: 1200}) {
			return true
		}

		s.mu.Lock()
		oldestWithheld.Store(batch[0].N)
		s.changed.Broadcast()
		s.mu.Unlock()

		<-r.Context().Done()
		return false
	})

	// It answers the later ones. The owner ID is stable, so that a restart does not wait for the lease.
	const owner = "TENURE_OWNER_ID=shipper-0"
	first := s.startExample(shipper, t.TempDir(), owner, "DESTINATION_URL="+url+"/first")
	s.await("a request is passed", func() bool { return oldestWithheld.Load() > 0 && s.reached["0"] == events-1 })
	withheld := oldestWithheld.Load()
	awaitCheckpoint(t, s, "0", withheld-1)

	// The other partition continues. Its checkpoint shows that those answers have had time to be checkpointed too.
	s.hub.Append("1", 10)
	awaitCheckpoint(t, s, "1", 9)

	// The process is killed. Checkpoints do not move back, so none has ever passed the withheld events.
	first.Kill()
	require.Equal(t, withheld-1, s.checkpoint().Position.SequenceNumber())
	require.Equal(t, harness.NumbersBelow(int(withheld)), s.shipped("0")[:withheld])
	require.NotContains(t, s.shipped("0"), withheld)

	// Its successor ships them, and all events after them.
	s.reset()
	second := s.startExample(shipper, t.TempDir(), owner, "DESTINATION_URL="+url+"/second")
	s.await("the rest is shipped", func() bool { return int64(len(s.handled["0"])) >= events-withheld })
	second.Terminate(t)
	require.Equal(t, harness.NumbersBelow(events)[withheld:], s.shipped("0"))
	require.Empty(t, s.shipped("1"))
}

// startDestination serves the requests of examples/shipper. It records the events of those that decide accepts, as
// handled by the name in the URL's path.
func (s *hubTest) startDestination(decide func(*http.Request, []hubsim.Body) (accepts bool)) (url string) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server notices that a client is gone only once it has read the whole request.
		text, err := io.ReadAll(r.Body)
		if err != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}

		var entries []struct{ Body []byte }
		assert.NoError(s.t, json.Unmarshal(text, &entries))
		batch := make([]hubsim.Body, len(entries))
		for i, e := range entries {
			assert.NoError(s.t, json.Unmarshal(e.Body, &batch[i]))
		}

		if !decide(r, batch) {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		for _, e := range batch {
			s.recordHandled(e.Partition, handledEvent{strings.TrimPrefix(r.URL.Path, "/"), e.N}, false)
		}
	}))
	s.t.Cleanup(server.Close)
	return server.URL
}

// shipped returns the sorted sequence numbers that the destination has accepted, including repetitions.
func (s *hubTest) shipped(partition string) (numbers []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.handled[partition] {
		numbers = append(numbers, h.sequence)
	}
	slices.Sort(numbers)
	return numbers
}
