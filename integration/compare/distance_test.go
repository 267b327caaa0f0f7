package compare_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/identity"
)

// hubRoundTrip is the distance to a hub in another cloud.
const hubRoundTrip = 60 * time.Millisecond

func benchDistance(t *testing.T, m mode) figures {
	w := newEnvironment(t, 1)
	binary := buildTenure(t)
	backlog := pick(m, 50_000, 5_000)

	s := interleave(t, m.longRounds(),
		func(t *testing.T) measures { return w.newDistantHub(t, 32).measureTenure(binary) },
		func(t *testing.T) measures { return w.newDistantHub(t, pick(m, 256, 64)).measureTenure(binary) },
		func(t *testing.T) measures { return w.newDistantHub(t, 32).measureProcessor() },
		func(t *testing.T) measures { return w.newDistantHub(t, 1).catchUp((*distantHub).join, backlog) },
		func(t *testing.T) measures { return w.newDistantHub(t, 1).catchUp((*distantHub).process, backlog) },
	)

	all := figures{
		"start, Processor": lessIsBetter(s[0]["start"], s[2]["start"]),
		"catching up":      moreIsBetter(s[3][rate], s[4][rate]),
	}

	for name := range s[0] {
		all[name+", 32"] = alone(s[0][name]...)
		all[name+", 256"] = alone(s[1][name]...)
	}

	return all
}

// distantHub is a new hub behind a delay, with a new consumer group.
type distantHub struct {
	t          *testing.T
	world      *environment
	hub        *hubsim.Server
	partitions int

	connectionString string
	group            string

	appended int64
	handled  atomic.Int64
}

func (w *environment) newDistantHub(t *testing.T, partitions int) *distantHub {
	t.Helper()

	hub := hubsim.Start(t, hubsim.Options{Partitions: partitions, BodySize: bodyOfRead})

	w.groups++
	return &distantHub{
		t:                t,
		world:            w,
		hub:              hub,
		partitions:       partitions,
		connectionString: fromAfar(t, hub),
		group:            fmt.Sprint("distant-", w.groups),
	}
}

// fromAfar returns a connection string with which the hub is hubRoundTrip away.
func fromAfar(t *testing.T, hub *hubsim.Server) string {
	t.Helper()

	network := faultproxy.New(t, hub.Address())
	network.Delay(hubRoundTrip / 2)

	return strings.Replace(hub.HubConnectionString(), hub.Address(), network.Addr(), 1)
}

func (h *distantHub) measureTenure(binary string) measures {
	m := make(measures)

	var stop func()
	m["start"] = seconds(func() {
		stop = h.join()
		h.deliver(1)
	})

	// A second member takes half of the partitions, and leaves.
	first := h.hub.Receivers()[0].Name
	leave := h.join()
	h.await(func() bool { return h.linksOfOthers(first) == h.partitions/2 })
	h.deliver(10)

	m["leave"] = seconds(func() {
		leave()
		h.deliver(1)
	})

	// The reset goes to the middle of each partition, which takes two links: one for the number, and one for its offset.
	middle := time.Now().Format(time.RFC3339Nano)
	h.deliver(10)
	stop()

	group := h.hub.Hub() + "/" + h.group
	m["peek"] = h.timeCommand(binary, "peek", "--last", "10")
	m["reset"] = h.timeCommand(binary, "checkpoint", "reset", group, "--all", "--source", "eventhubs", "--to", middle)

	return m
}

func (h *distantHub) measureProcessor() measures {
	began := time.Now()
	defer h.process()()

	h.deliver(1)
	return measures{"start": time.Since(began).Seconds()}
}

// catchUp measures a reader whose link is open when a backlog appears.
func (h *distantHub) catchUp(start func(*distantHub) (stop func()), backlog int) measures {
	defer start(h)()

	h.deliver(1)
	h.appendToEach(backlog)

	return measures{rate: float64(backlog) / seconds(h.awaitHandled)}
}

// join starts a consumer with the defaults. Two in one process need explicit owner IDs.
func (h *distantHub) join() (stop func()) {
	stream, err := eventhubs.FromConnectionString(h.connectionString, "", h.group, nil)
	require.NoError(h.t, err)

	count := consumer.Each(func(context.Context, eventhubs.Event) error {
		h.handled.Add(1)
		return nil
	})

	options := balancer.Options{OwnerID: identity.NewOwnerID(), Logger: zap.NewNop()}
	c, err := consumer.New(h.world.client, stream, count, &consumer.Options{Options: options})
	require.NoError(h.t, err)

	return inBackground(h.t, func(ctx context.Context) error { return errors.Join(c.Run(ctx), stream.Close()) })
}

// process starts a Processor that writes no checkpoints.
func (h *distantHub) process() (stop func()) {
	return h.world.runProcessor(h.t, h.connectionString, h.group, h.count)
}

// runProcessor starts the SDK's Processor with its greedy strategy, and calls read for each partition.
func (w *environment) runProcessor(
	t *testing.T, connectionString, group string, read func(context.Context, *azeventhubs.ProcessorPartitionClient),
) (stop func()) {
	t.Helper()

	store, err := etcdstore.NewCheckpointStore(t.Context(), w.client, nil)
	require.NoError(t, err)

	client, err := azeventhubs.NewConsumerClientFromConnectionString(connectionString, "", group, nil)
	require.NoError(t, err)

	processor, err := azeventhubs.NewProcessor(client, sdkadapter.New(store), &azeventhubs.ProcessorOptions{
		LoadBalancingStrategy: azeventhubs.ProcessorStrategyGreedy,
		StartPositions:        azeventhubs.StartPositions{Default: atFirst},
	})
	require.NoError(t, err)

	return inBackground(t, func(ctx context.Context) error {
		var running sync.WaitGroup
		running.Go(func() { _ = processor.Run(ctx) }) // If it fails, no events arrive.

		for partition := range nextPartitions(ctx, processor) {
			running.Go(func() { read(ctx, partition) })
		}

		running.Wait()
		return errors.Join(client.Close(t.Context()), store.Close(t.Context()))
	})
}

// count receives the first event of a partition, and then 100 at a time.
func (h *distantHub) count(ctx context.Context, partition *azeventhubs.ProcessorPartitionClient) {
	for size := 1; ; size = 100 {
		events, err := partition.ReceiveEvents(ctx, size, nil)
		if err != nil {
			return
		}

		h.handled.Add(int64(len(events)))
	}
}

func (h *distantHub) timeCommand(binary string, arguments ...string) float64 {
	command := testkit.CommandContext(h.t.Context(), binary, arguments...)
	command.Env = append(os.Environ(),
		"EVENTHUB_CONNECTION_STRING="+h.connectionString, "TENURE_ENDPOINTS="+strings.Join(h.world.endpoints, ","))

	return seconds(func() {
		output, err := command.CombinedOutput()
		require.NoError(h.t, err, "%s", output)
	})
}

// deliver appends events to each partition, and waits until they are handled.
func (h *distantHub) deliver(events int) {
	h.appendToEach(events)
	h.awaitHandled()
}

func (h *distantHub) appendToEach(events int) {
	h.hub.Append("", events*h.partitions)
	h.appended += int64(events * h.partitions)
}

func (h *distantHub) awaitHandled() {
	h.await(func() bool { return h.handled.Load() >= h.appended })
}

func (h *distantHub) linksOfOthers(client string) (n int) {
	for _, receiver := range h.hub.Receivers() {
		if receiver.Name != client {
			n++
		}
	}

	return n
}

func (h *distantHub) await(condition func() bool) {
	require.Eventually(h.t, condition, 5*time.Minute, 10*time.Millisecond)
}
