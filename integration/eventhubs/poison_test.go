//go:build integration

package eventhubs_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/record"
)

// A handler always fails at some events, with an error or a panic. With SkipAfter, the consumer skips them after some
// attempts and keeps records of them. All other events are handled.
func TestEventHubs_SkipsPoisonEvents(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 60})
	p := program{handle: func(_ context.Context, event hubEvent) error {
		switch event.SequenceNumber {
		case 20:
			return fmt.Errorf("event %d is poisoned", event.SequenceNumber)
		case 40:
			panic("poisoned")
		}
		return nil
	}}
	p.options.SkipAfter = 2
	a := s.join("a", p)
	s.awaitAll()
	a.stop()
	s.requireAllExcept(20, 40)

	store := openStore(t, s)
	group := record.FoldGroup(s.group())
	all, err := store.ListSkipped(t.Context(), group)
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, int64(20), all[0].SequenceNumber)
	require.Equal(t, "event 20 is poisoned", all[0].Error)
	require.Equal(t, "a", all[0].OwnerID)
	require.Equal(t, int64(40), all[1].SequenceNumber)
	require.Contains(t, all[1].Error, "panic: poisoned")
	require.NoError(t, store.ForgetSkipped(t.Context(), all[0]))
	left, err := store.ListSkipped(t.Context(), group)
	require.NoError(t, err)
	require.Equal(t, all[1:], left)
}

// requireAllExcept checks that all events up to the last one were handled at least once, except the missing ones.
func (s *hubTest) requireAllExcept(missing ...int64) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for partition, handled := range s.handled {
		done := make(map[int64]bool)
		for _, h := range handled {
			done[h.sequence] = true
		}
		for n := range s.reached[partition] {
			if !done[n] {
				require.Contains(s.t, missing, n)
			}
		}
		for _, n := range missing {
			require.False(s.t, done[n], "event %d", n)
		}
	}
}

// With SkipUndecodable, the consumer skips an event that it cannot decode.
func TestEventHubs_SkipsUndecodableEvents(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	s.sendRaw(jsonEvent, namelessEvent, jsonEvent)
	p := program{}
	p.stream.SkipUndecodable = true
	a := s.join("a", p)
	s.awaitAll()
	a.stop()
	s.requireAllExcept(1)
	all, err := openStore(t, s).ListSkipped(t.Context(), record.FoldGroup(s.group()))
	require.NoError(t, err)
	require.Len(t, all, 1)
	require.Contains(t, all[0].Error, "cannot be decoded")
}

func TestConsume_SkipsUndecodableEvents(t *testing.T) {
	testkit.SkipIfShort(t) // It only drives other processes.
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	group := record.FoldGroup(s.group()).String()
	s.sendRaw(jsonEvent, namelessEvent, jsonEvent)

	// The command prints the events around the one that it cannot decode.
	printed, err := s.command("consume", "--group", group, "--skip-undecodable", "--exit-at-end")
	require.NoError(t, err)
	require.Contains(t, printed, `"sequence_number":0,`)
	require.NotContains(t, printed, `"sequence_number":1,`)
	require.Contains(t, printed, `"sequence_number":2,`)

	// An operator can find that one.
	skipped, err := s.command("event", "list", group, "-o", "json")
	require.NoError(t, err)
	require.Contains(t, skipped, `"sequence_number": 1,`)
	require.Contains(t, skipped, "cannot be decoded")
}

// failAtFour is a handler that always fails at event 4.
func failAtFour(_ context.Context, event hubEvent) error {
	if event.SequenceNumber == 4 {
		return errHandler
	}
	return nil
}

// While a member handles the partition, an operator finds a skipped event, prints it, and removes its record.
func TestPeek_PrintsSkippedEvent(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	group := record.FoldGroup(s.group()).String()
	run := func(arguments ...string) string {
		t.Helper()
		out, err := s.command(arguments...)
		require.NoError(t, err)
		return out
	}

	// The member skips event 4.
	p := program{handle: failAtFour}
	p.options.SkipAfter = 1
	a := s.join("a", p)
	s.awaitAll()
	require.Contains(t, run("event", "list", group), errHandler.Error())

	// The operator reads it through another consumer group, and then removes its record.
	peeked := run("peek", "--group", s.hub.Hub()+"/support", "--partition", "0", "--from", "sequence:4", "--count", "1")
	var event tenurebin.Event
	require.NoError(t, json.Unmarshal([]byte(peeked), &event))
	require.Equal(t, tenurebin.Event{Partition: "0", SequenceNumber: 4, Body: `{"partition":"0","n":4}`}, event)

	require.Contains(t, run("event", "forget", group, "0", "4"), `{"partition":"0","sequence_number":4,`)
	require.NotContains(t, run("event", "list", group), errHandler.Error())

	// The member was not disturbed.
	s.hub.Append("0", 5)
	s.awaitAll()
	a.stop()
	s.requireAllExcept(4)
	require.Zero(t, s.steals())
}

// An operator ends a delay that a running consumer would otherwise wait for.
func TestPartitionRetry_EndsDelayOfRunningConsumer(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	group := record.FoldGroup(s.group()).String()

	// The first call for event 4 asks for an hour.
	var hasAsked atomic.Bool
	a := s.join("a", program{handle: func(_ context.Context, event hubEvent) error {
		if event.SequenceNumber == 4 && !hasAsked.Swap(true) {
			return tenure.RetryAfter(time.Hour, errHandler)
		}
		return nil
	}})

	// The command succeeds as soon as the delay is stored.
	require.Eventually(t, func() bool {
		replaced, err := s.command("partition", "retry", group, "0") // It fails until then.
		return err == nil && strings.Contains(replaced, "due=")
	}, awaitTimeout, 100*time.Millisecond)

	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()
}

// command runs the tenure command and returns what it prints.
func (s *hubTest) command(arguments ...string) (string, error) {
	s.t.Helper()
	arguments = append(arguments, "--endpoints", strings.Join(s.etcd, ","))
	binary := tenurebin.Path(s.t)

	ctx, cancel := context.WithTimeout(s.t.Context(), awaitTimeout)
	defer cancel()

	command := testkit.CommandContext(ctx, binary, arguments...)
	command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.connectionString())
	out, err := command.Output()
	return string(out), err
}

// An event always fails and blocks its partition or key. "tenure event skip" skips it while the consumer runs. Only
// that event is missing, even if later ones were already handled.
func TestEventSkip_UnblocksRunningConsumer(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		t.Run(strconv.Itoa(concurrency), func(t *testing.T) {
			t.Parallel()
			s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 20})
			p := program{handle: failAtFour}
			p.options.Concurrency = concurrency
			p.stream.Key = func(event *azeventhubs.ReceivedEventData) string {
				return strconv.FormatInt(event.SequenceNumber%4, 10)
			}
			a := s.join("a", p)
			group := record.FoldGroup(s.group()).String()
			awaitCheckpoint(t, s, "0", 3)
			_, err := s.command("event", "skip", group, "0", "3")
			require.Error(t, err, "it is handled")
			_, err = s.command("event", "skip", group, "0", "4")
			require.NoError(t, err)
			s.await("all others are handled", func() bool {
				done := make(map[int64]bool)
				for _, h := range s.handled["0"] {
					done[h.sequence] = true
				}
				return len(done) == 19
			})
			a.stop()
			s.requireAllExcept(4)
			listed, err := s.command("event", "list", group)
			require.NoError(t, err)
			require.Contains(t, listed, " 4 ")
		})
	}
}
