package compare_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
)

func benchCaughtUp(t *testing.T, m mode) figures {
	w := newEnvironmentWithProcess(t)
	binary := buildTenure(t)
	all := make(figures)

	// With a round every 20 ms, 500 events a second in one partition are bursts of 10.
	for _, traffic := range []liveTraffic{
		{name: "slow", partitions: 32, rate: 100, every: 20 * time.Millisecond},
		{name: "steady", partitions: 16, rate: 500, every: 20 * time.Millisecond},
		{name: "bursts", partitions: 1, rate: 500, every: 20 * time.Millisecond},
		{name: "even", partitions: 4, rate: 4000, every: time.Millisecond},
	} {
		with := func(start func(*liveHub) (pid int, stop func())) candidate {
			return func(t *testing.T) measures {
				h := w.newLiveHub(t, traffic)
				defer h.hub.Stop()

				pid, stop := start(h)
				defer stop()

				return h.measure(pid, 6*m.turn())
			}
		}

		consume := func(h *liveHub) (int, func()) { return h.consume(binary) }
		s := interleave(t, m.rounds(), with((*liveHub).each), with((*liveHub).loop), with((*liveHub).process), with(consume))

		publish := func(name, measure string) {
			all[name] = lessIsBetter(s[0][measure], s[1][measure])
			all[name+", Processor"] = alone(s[2][measure]...)
			all[name+", tenure consume"] = alone(s[3][measure]...)
		}

		publish(traffic.name+" delay", latency)
		if traffic.name == "steady" || traffic.name == "even" {
			publish(traffic.name+" "+cpuTime, cpuTime)
		}
	}

	return all
}

// liveTraffic is the events that a [liveHub] gets.
type liveTraffic struct {
	name       string
	partitions int
	rate       int           // of all partitions together, per second
	every      time.Duration // between two rounds of events
}

// liveHub is a new hub that gets events at a steady rate.
type liveHub struct {
	t          *testing.T
	world      *environment
	hub        *hubsim.Server
	partitions int
	group      string

	mu       sync.Mutex
	delays   []float64       // in milliseconds
	caughtUp map[string]bool // by partition
}

func (w *environment) newLiveHub(t *testing.T, traffic liveTraffic) *liveHub {
	t.Helper()

	hub := hubsim.Start(t, hubsim.Options{
		Partitions: traffic.partitions, AppendRate: traffic.rate, AppendEvery: traffic.every, BodySize: bodyOfRead,
	})

	w.groups++
	return &liveHub{
		t:          t,
		world:      w,
		hub:        hub,
		partitions: traffic.partitions,
		group:      fmt.Sprint("live-", w.groups),
		caughtUp:   make(map[string]bool),
	}
}

// record notes an event's delay. The hub runs on this machine, and begins each body with the partition.
func (h *liveHub) record(body string, enqueued time.Time) {
	delay := time.Since(enqueued)
	partition, _, _ := strings.Cut(body, ",")

	h.mu.Lock()
	defer h.mu.Unlock()

	h.delays = append(h.delays, delay.Seconds()*1e3)
	if delay < 50*time.Millisecond {
		h.caughtUp[partition] = true
	}
}

// takeDelays returns the delays since its last call.
func (h *liveHub) takeDelays() []float64 {
	h.mu.Lock()
	defer h.mu.Unlock()

	taken := h.delays
	h.delays = nil

	return taken
}

func (h *liveHub) hasCaughtUp() bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	return len(h.caughtUp) == h.partitions
}

// measure waits until the reader in a process has caught up, and then watches it for a while.
func (h *liveHub) measure(pid int, length time.Duration) measures {
	require.Eventually(h.t, h.hasCaughtUp, time.Minute, 10*time.Millisecond)

	h.takeDelays()
	before := cpuTimeOf(h.t, pid)

	<-time.After(length)
	used := cpuTimeOf(h.t, pid) - before
	delays := h.takeDelays()

	return measures{latency: median(delays), cpuTime: used.Seconds() * 1e6 / float64(len(delays))}
}

func (h *liveHub) each() (pid int, stop func()) {
	p := program{etcd: h.world.client, connectionString: h.hub.HubConnectionString(), group: h.group, batch: 1}

	return os.Getpid(), inBackground(h.t, func(ctx context.Context) error {
		return p.consume(ctx, func(e hubEvent) error {
			h.record(string(e.Body), *e.EnqueuedTime)
			return nil
		})
	})
}

// receiver is a partition client of the SDK, with or without a Processor.
type receiver interface {
	ReceiveEvents(context.Context, int, *azeventhubs.ReceiveEventsOptions) ([]hubEvent, error)
	Close(context.Context) error
}

// receiveSingly asks for one event at a time, because the SDK waits for as many as it was asked for.
func (h *liveHub) receiveSingly(ctx context.Context, from receiver) {
	defer func() { _ = from.Close(context.WithoutCancel(ctx)) }()

	for {
		events, err := from.ReceiveEvents(ctx, 1, nil)
		if err != nil {
			return
		}

		h.record(string(events[0].Body), *events[0].EnqueuedTime)
	}
}

func (h *liveHub) loop() (pid int, stop func()) {
	client, err := azeventhubs.NewConsumerClientFromConnectionString(h.hub.HubConnectionString(), "", h.group, nil)
	require.NoError(h.t, err)

	return os.Getpid(), inBackground(h.t, func(ctx context.Context) error {
		var reading sync.WaitGroup
		for i := range h.partitions {
			link, err := client.NewPartitionClient(strconv.Itoa(i), &azeventhubs.PartitionClientOptions{StartPosition: atFirst})
			if assert.NoError(h.t, err) {
				reading.Go(func() { h.receiveSingly(ctx, link) })
			}
		}

		reading.Wait()
		return client.Close(h.t.Context())
	})
}

func (h *liveHub) process() (pid int, stop func()) {
	read := func(ctx context.Context, partition *azeventhubs.ProcessorPartitionClient) {
		h.receiveSingly(ctx, partition)
	}
	return os.Getpid(), h.world.runProcessor(h.t, h.hub.HubConnectionString(), h.group, read)
}

func (h *liveHub) consume(binary string) (pid int, stop func()) {
	command := testkit.CommandContext(h.t.Context(), binary, "consume", "--group", h.hub.Hub()+"/"+h.group,
		"--log-level", "warn", "--endpoints", strings.Join(h.world.endpoints, ","))
	command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+h.hub.HubConnectionString())

	pipe, err := command.StdoutPipe()
	require.NoError(h.t, err)
	require.NoError(h.t, command.Start())

	var reading sync.WaitGroup
	reading.Go(func() {
		var e printedEvent
		for lines := json.NewDecoder(pipe); lines.Decode(&e) == nil; {
			h.record(e.Body, *e.EnqueuedTime)
		}
	})

	return command.Process.Pid, func() {
		_ = command.Process.Signal(os.Interrupt) // fails if it has exited
		reading.Wait()
		_ = command.Wait() // fails because of the signal
	}
}
