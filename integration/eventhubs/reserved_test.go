//go:build integration

package eventhubs_test

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubprobe"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/record"
)

// reservedHubEnv holds the connection string of a real event hub for "make test-azure". It is not the variable that
// the command reads, so the tests cannot write to a hub by accident.
const reservedHubEnv = "TENURE_TEST_EVENTHUB"

const reservedPartitions = 4

// reservedHub is an event hub that the tests control only through the SDK.
type reservedHub struct {
	connectionString string
	producer         *azeventhubs.ProducerClient
}

func openReservedHub(t *testing.T, connectionString string) *reservedHub {
	t.Helper()
	producer, err := azeventhubs.NewProducerClientFromConnectionString(connectionString, "", nil)
	require.NoError(t, err, "%s must be a connection string with an EntityPath", reservedHubEnv)
	t.Cleanup(func() { _ = producer.Close(context.Background()) })
	return &reservedHub{connectionString, producer}
}

// checkUnused returns an error unless the hub has the expected partitions and has never received an event.
func (h *reservedHub) checkUnused(ctx context.Context) error {
	hub, err := h.producer.GetEventHubProperties(ctx, nil)
	if err != nil {
		return fmt.Errorf("read the properties of the event hub: %w", err)
	}
	const advice = "create a new event hub with %d partitions for each run"
	if n := len(hub.PartitionIDs); n != reservedPartitions {
		return fmt.Errorf("event hub %s has %d partitions: "+advice, hub.Name, n, reservedPartitions)
	}
	for _, id := range hub.PartitionIDs {
		p, err := h.producer.GetPartitionProperties(ctx, id, nil)
		if err != nil {
			return fmt.Errorf("read the properties of partition %s: %w", id, err)
		}
		if p.LastEnqueuedSequenceNumber >= 0 {
			return fmt.Errorf("partition %s of event hub %s has received events: "+advice, id, hub.Name, reservedPartitions)
		}
	}
	return nil
}

// send appends n events to each partition.
func (h *reservedHub) send(ctx context.Context, n int) error {
	for partition := range reservedPartitions {
		id := strconv.Itoa(partition)
		batch, err := h.producer.NewEventDataBatch(ctx, &azeventhubs.EventDataBatchOptions{PartitionID: &id})
		if err != nil {
			return err
		}
		for range n {
			if err := batch.AddEventData(&azeventhubs.EventData{Body: []byte(`{"from":"tenure"}`)}, nil); err != nil {
				return err
			}
		}
		if err := h.producer.SendEventDataBatch(ctx, batch, nil); err != nil {
			return err
		}
	}
	return nil
}

// keepSending sends at most 40 events per second until stop is called or the test ends.
func (h *reservedHub) keepSending(t *testing.T) (stop func()) {
	t.Helper()
	done := make(chan struct{})
	var sending sync.WaitGroup
	sending.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); ; {
			select {
			case <-done:
				return
			case <-tick:
			}
			// The call is not canceled by stop, which would leave its events in doubt.
			if err := h.send(context.Background(), 1); err != nil {
				t.Errorf("send events: %v", err)
				return
			}
		}
	})
	stop = sync.OnceFunc(func() {
		close(done)
		sending.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// last returns the sequence number of a partition's last event.
func (h *reservedHub) last(t *testing.T, partition string) int64 {
	t.Helper()
	p, err := h.producer.GetPartitionProperties(t.Context(), partition, nil)
	require.NoError(t, err)
	return p.LastEnqueuedSequenceNumber
}

// awaitAll waits until the consumers of s have handled all events that the hub has now.
func (h *reservedHub) awaitAll(s *hubTest) {
	s.t.Helper()
	for partition := range reservedPartitions {
		id := strconv.Itoa(partition)
		last := h.last(s.t, id)
		s.await("partition "+id+" is handled", func() bool { return len(s.handled[id]) > 0 && s.reached[id] >= last })
	}
}

// The Event Hubs scenarios that need none of the simulated hub's controls, such as detaching links or expiring events.
// They run against the hub in TENURE_TEST_EVENTHUB, or else against a simulated one. A hub cannot be emptied, so they
// run in order, each with a new etcd, and read the events of the earlier ones again. The probes share the hub.
//
//nolint:tparallel // The scenarios share the hub.
func TestReservedHub_Scenarios(t *testing.T) {
	t.Parallel()
	connectionString := os.Getenv(reservedHubEnv)
	if connectionString == "" {
		connectionString = hubsim.Start(t, hubsim.Options{Partitions: reservedPartitions}).HubConnectionString()
	}
	hub := openReservedHub(t, connectionString)
	require.NoError(t, hub.checkUnused(t.Context()))

	// A cleanup runs even if a scenario panics. t.Log would indent the table, which Markdown takes for code.
	probed := hubprobe.Hub{ConnectionString: connectionString}
	rows := probed.ProbeUnused(t.Context())
	t.Cleanup(func() { _, _ = fmt.Fprintf(os.Stdout, "\n%s\n", hubprobe.Table(rows)) })

	for _, scenario := range []struct {
		name string
		run  func(*testing.T, *hubTest, *reservedHub)
	}{
		{"the latest position of an empty partition is remembered", testLatestPosition},
		{"a consumer resumes after its checkpoints", testResume},
		{"the hub keeps the contract of a stream", testStreamContract},
		{"peek and reset find positions", testPeekAndReset},
		{"a higher owner level takes the link", testStolenLink},
		{"planned moves repeat nothing", testPlannedMoves},
		{"the SDK's Processor shares the group", testSharedWithProcessor},
		{"NewProcessor resumes at the latest position of its first run", testNewProcessorResumes},
		{"planned moves of NewProcessor repeat nothing", testNewProcessorMoves},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			s := newTestWithoutHub(t)
			s.reserved = hub.connectionString
			scenario.run(t, s, hub)
		})
	}

	// The other probes come last: the first scenario needs empty partitions, and none should meet a throttled hub.
	rows = append(rows, probed.Probe(t.Context())...)

	// On Azure, a passing fault or the scope of the key can leave a probe undecided.
	isSimulated := os.Getenv(reservedHubEnv) == ""
	for _, row := range rows {
		if row.Verdict == hubprobe.Differs || (isSimulated && row.Verdict == hubprobe.Undecided) {
			t.Errorf("%s: assumed %s, but observed %s", row.Subject, row.Assumed, row.Observed)
		}
	}
}

func TestReservedHub_RejectsUnsuitableHub(t *testing.T) {
	t.Parallel()
	for want, options := range map[string]hubsim.Options{
		"partition 0 of event hub orders has received events": {Partitions: reservedPartitions, Events: 1},
		"event hub orders has 2 partitions":                   {Partitions: 2},
	} {
		hub := openReservedHub(t, hubsim.Start(t, options).HubConnectionString())
		require.ErrorContains(t, hub.checkUnused(t.Context()), want)
	}
}

func testLatestPosition(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	a := s.join("a", program{latest: true})
	for partition := range reservedPartitions {
		awaitCheckpoint(t, s, strconv.Itoa(partition), -1)
	}
	a.stop()
	require.NoError(t, hub.send(t.Context(), 10))
	b := s.join("b", program{latest: true})
	hub.awaitAll(s)
	b.stop()
	s.requireOnceInOrder()
}

func testResume(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	for _, name := range []string{"a", "b"} {
		require.NoError(t, hub.send(t.Context(), 50))
		member := s.join(name, program{})
		hub.awaitAll(s)
		member.stop()
	}
	s.requireOnceInOrder()
}

func testStreamContract(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	var want []int64
	for n := range hub.last(t, "1") + 1 {
		want = append(want, n)
	}
	require.NoError(t, consumertest.CheckStream(t.Context(), s.openStream(s.reserved, eventhubs.Options{}), "1", want,
		func(event hubEvent) int64 { return event.SequenceNumber }, nil))
}

func testPeekAndReset(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	last := hub.last(t, "0")
	require.Equal(t, fmt.Sprintf("0:%d 0:%d", last-1, last), s.peek("--partition", "0", "--last", "2"))
	require.Equal(t, "0:5", s.peek(strings.Fields("--partition 0 --from sequence:5 --count 1")...))
	require.Equal(t, "0:0", s.peek(strings.Fields("--partition 0 --from 2001-01-01T00:00:00Z --count 1")...))

	a := s.join("a", program{})
	hub.awaitAll(s)
	a.stop()
	_, err := s.command("checkpoint", "reset", record.FoldGroup(s.group()).String(), "0",
		"--source", "eventhubs", "--to", "sequence:5")
	require.NoError(t, err)
	before := len(s.handled["0"])
	b := s.join("b", program{})
	s.await("partition 0 is read again", func() bool { return len(s.handled["0"]) > before })
	b.stop()
	require.Equal(t, int64(6), s.handled["0"][before].sequence)
}

func testStolenLink(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	failed := newFailureRecorder()
	a := s.join("a", program{options: consumer.Options{OnEvent: failed.record}})
	hub.awaitAll(s)
	other, err := s.client("other", quickRetries).NewPartitionClient("1", &azeventhubs.PartitionClientOptions{
		StartPosition: fromEarliest.Default, OwnerLevel: new(int64(1 << 40)),
	})
	require.NoError(t, err)
	_, err = other.ReceiveEvents(t.Context(), 1, nil)
	require.NoError(t, err)
	require.ErrorContains(t, failed.await(t, consumer.ErrTakenOver), "partition 1 of")
	require.NoError(t, hub.send(t.Context(), 10))
	require.NoError(t, other.Close(t.Context()))
	hub.awaitAll(s)
	a.stop()
	s.requireOnceInOrder()
}

func testPlannedMoves(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	stopSending := hub.keepSending(t)
	a := s.join("a", program{})
	s.awaitShares(map[string]int{"a": 4})
	b := s.join("b", program{})
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	a.stop()
	s.awaitShares(map[string]int{"b": 4})
	stopSending()
	hub.awaitAll(s)
	b.stop()
	s.requireOnceInOrder()
}

func testSharedWithProcessor(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	stopSending := hub.keepSending(t)
	a := s.join("a", program{})
	s.awaitShares(map[string]int{"a": 4})
	x := s.startProcessor("x")
	s.awaitShares(map[string]int{"a": 2, "x": 2})
	a.stop()
	s.awaitShares(map[string]int{"x": 4})
	stopSending()
	hub.awaitAll(s)
	x.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
}

func testNewProcessorResumes(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	last := hub.last(t, "0")

	// A new group stores the latest position, and stops before any event arrives.
	s.openProcessor("a", processorProgram{starts: fromLatest}).stop()
	require.NoError(t, hub.send(t.Context(), 2))

	// The next run continues at that position, and the one after it at a checkpoint of the program.
	b := s.openProcessor("b", processorProgram{starts: fromLatest})
	require.Equal(t, last+1, b.handleNext("0"))
	b.stop()

	c := s.openProcessor("c", processorProgram{starts: fromLatest})
	require.Equal(t, last+2, c.handleNext("0"))
}

func testNewProcessorMoves(t *testing.T, s *hubTest, hub *reservedHub) {
	t.Helper()
	stopSending := hub.keepSending(t)

	// Partitions move from one Processor to another, and on to a consumer.
	a := s.joinProcessor("a", processorProgram{starts: fromEarliest})
	s.awaitShares(map[string]int{"a": 4})
	b := s.joinProcessor("b", processorProgram{starts: fromEarliest})
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	c := s.join("c", program{})
	a.stop()
	s.awaitShares(map[string]int{"b": 2, "c": 2})

	// They return to a Processor.
	c.stop()
	s.awaitShares(map[string]int{"b": 4})

	stopSending()
	hub.awaitAll(s)
	b.stop()
	s.requireOnceInOrder()
}
