//go:build integration && sdks

package gateway

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// usage is a way in which ordinary programs use an SDK, with the outcome that both stores must have.
//
// To add a usage, add a variation to a consumer in testdata, and an entry in this file. Run it on Azurite first, which
// defines the right outcome:
//
//	go test -tags integration,sdks -run 'TestUsage_SameEventsOnBothStores/standby/java/azurite' ./integration/gateway
type usage struct {
	name     string
	programs []client

	// play starts with a hub that has the events 0 to 9 in each partition, and ends with all programs stopped. It
	// moves a partition only while no handler runs, so the outcome is exact, and no checkpoint may be rejected.
	play func(*fleet, client)

	// handled has the handled events of each partition in their order, as [fleet.verifyOutcome] takes them.
	handled []string
}

var usages = []usage{
	{
		// The SDKs write checkpoints for such a reader, but never claim its partition.
		name: "fixed-partition",
		programs: []client{
			pythonUsage("fixed-partition"),
			pythonUsage("fixed-partition-asyncio").named("python-asyncio"),
			javascriptUsage("fixed-partition"),
		},
		play:    playFixedPartitions,
		handled: []string{"0-19", "0-19"},
	},
	{
		// Except for Java, these programs claim one partition per round, so the listings overlap with the balancing.
		name: "health-check",
		programs: []client{
			javaUsage("health-check"), goUsage("health-check"), pythonUsage("health-check"),
			javascriptUsage("health-check"),
		},
		play:    playHealthCheck,
		handled: []string{"0-19", "0-19", "0-19", "0-19"},
	},
	{
		name:     "long-rounds",
		programs: []client{python},
		play:     playLongRounds,
		handled:  []string{"0-19", "0-19", "0-19", "0-19"},
	},
	{
		name:     "checkpoint-every-fifth-event",
		programs: []client{javaUsage("every-fifth-event"), pythonUsage("every-fifth-event").named("python-asyncio")},
		play:     playCrashBetweenCheckpoints,
		handled:  []string{"0-12 10-19", "0-12 10-19"},
	},
	{
		name:     "checkpoint-per-batch",
		programs: []client{goUsage("batches"), javascriptUsage("batches")},
		play:     playRestart,
		handled:  []string{"0-19", "0-19"},
	},
	{
		name:     "checkpoint-at-close",
		programs: []client{pythonUsage("checkpoint-at-close")},
		play:     playRestartWithoutCheckpoints,
		handled:  []string{"0-19", "0-19"},
	},
	{
		name:     "checkpoint-without-offset",
		programs: []client{java},
		play:     playRestart,
		handled:  []string{"0-19", "0-19"},
	},
	{
		// The hub refuses the stored offsets, as after a geo failover, and the SDK starts at the earliest event by itself.
		name:     "refused-offset",
		programs: []client{golang},
		play:     playRefusedOffset,
		handled:  []string{"0-9 0-19", "0-9 0-19"},
	},
	{
		// Partition 1 is configured to start after event 6. After the restart, its checkpoint takes precedence.
		name:     "start-position-per-partition",
		programs: []client{javascriptUsage("start-positions")},
		play:     playRestart,
		handled:  []string{"0-19", "7-19"},
	},
	{
		// Before it starts its processor, the program writes a checkpoint at the end of each partition.
		name:     "skip-backlog",
		programs: []client{goUsage("skip-backlog"), pythonUsage("skip-backlog")},
		play:     playSkipBacklog,
		handled:  []string{"10-19 30-39", "10-19 30-39"},
	},
	{
		name:     "stop-and-start-in-one-process",
		programs: []client{javaUsage("stop-and-start"), javascriptUsage("stop-and-start")},
		play:     playStopAndStart,
		handled:  []string{"0-19", "0-19"},
	},
	{
		// The handler fails at event 5 of partition 0.
		name: "handler-fails-once",
		programs: []client{
			javaUsage("fail-once"), goUsage("fail-once"), pythonUsage("fail-once"), javascriptUsage("fail-once"),
		},
		play:    playFailure,
		handled: []string{"0-5 5-9", "0-9"},
	},
	{
		name:     "lag-monitor",
		programs: []client{goUsage("lag-monitor")},
		play:     playLagMonitor,
		handled:  []string{"0-19"},
	},
	{
		name:     "standby",
		programs: []client{javaUsage("health-check")},
		play:     playStandby,
		handled:  []string{"0-29"},
	},
	{
		name:     "three-clients-in-one-process",
		programs: []client{pythonUsage("three-clients").named("python-asyncio")},
		play:     playThreeClients,
		handled:  slices.Repeat([]string{"0-19"}, 6),
	},
}

// Blob storage is the specification: a program handles the same events on the gateway as on Azurite. The subtests are
// named USAGE/CLIENT/STORE.
func TestUsage_SameEventsOnBothStores(t *testing.T) {
	t.Parallel()
	for _, u := range usages {
		for _, program := range u.programs {
			t.Run(u.name+"/"+program.name, func(t *testing.T) {
				t.Parallel()
				forEachStore(t, func(t *testing.T, store store) {
					t.Helper()
					f := newFleetOn(t, store, hubsim.Options{Partitions: len(u.handled), Events: 10 * len(u.handled)})
					f.forbidsRejections = true

					u.play(f, program)
					f.verifyOutcome(u.handled)
				})
			})
		}
	}
}

// Each partition has its own process. One is stopped and the other is killed, and their successors continue.
func playFixedPartitions(f *fleet, program client) {
	a := f.serve("a", program, "PARTITION=0")
	b := f.serve("b", program, "PARTITION=1")
	a.awaitEvent("checkpointed", 9, "0")
	b.awaitEvent("checkpointed", 9, "1")
	a.stop()
	b.kill()

	f.appendToEach(10)
	a = f.serve("a-2", program, "PARTITION=0")
	b = f.serve("b-2", program, "PARTITION=1")
	a.awaitEvent("checkpointed", 19, "0")
	b.awaitEvent("checkpointed", 19, "1")
	a.stop()
	b.stop()
}

// The program lists the ownerships four times per round.
func playHealthCheck(f *fleet, program client) {
	a := f.serve("a", program)

	// An ownership is renewed every 2 s, and the rest allows for a busy machine. One from the future would hide a hang.
	isStale := func(age float64) bool { return math.Abs(age) > 30 }
	isComplete := func(r report) bool { return len(r.Ages) == f.partitions }
	f.await("a has owned all partitions for five rounds", func() bool {
		listings := a.matching("health")
		for _, r := range listings {
			require.False(f.t, slices.ContainsFunc(r.Ages, isStale), "ages of the ownerships in seconds: %.0f", r.Ages)
		}

		// The gateway may list a partition that it offers before the program has claimed it.
		const n = 20
		return len(a.matching("opened")) >= f.partitions && len(listings) >= n &&
			!slices.ContainsFunc(listings[len(listings)-n:], func(r report) bool { return !isComplete(r) })
	})

	f.appendToEach(10)
	a.awaitEvent("checkpointed", 19)
	require.Zero(f.t, a.count("closed"), "closed partitions")
	require.Equal(f.t, f.partitions, a.count("opened"), "opened partitions")
	a.stop()
}

// A process balances only every 100 s. Another one joins, and has many rounds in which it could take too much.
func playLongRounds(f *fleet, program client) {
	f.expiration = 10 * time.Minute
	f.interval = 100 * time.Second
	slow := f.serve("slow", program)
	slow.awaitEvent("checkpointed", 9)

	f.interval = 2 * time.Second
	quick := f.serve("quick", program)
	quick.awaitCount("opened", 2)
	slow.awaitCount("closed", 2)
	<-time.After(time.Minute) // The scenario is that nothing happens for most of a round.
	require.Equal(f.t, 2, quick.count("opened"), "partitions that the second process has taken")

	f.appendToEach(10)
	slow.awaitCount("checkpointed", 40+20)
	quick.awaitCount("checkpointed", 20)
	slow.stop()
	quick.stop()
}

// A process is killed three events after its checkpoints, and its successor repeats them.
func playCrashBetweenCheckpoints(f *fleet, program client) {
	f.appendToEach(3)
	a := f.serve("a", program)
	a.awaitEvent("handled", 12)
	a.kill()

	f.appendToEach(7)
	f.expiration = shortExpiration
	b := f.serve("b", program)
	b.awaitEvent("checkpointed", 19)
	b.stop()
}

// A process is stopped, and its successor continues with the events that arrived meanwhile.
func playRestart(f *fleet, program client) {
	a := f.serve("a", program)
	a.awaitEvent("checkpointed", 9)
	a.stop()

	f.appendToEach(10)
	b := f.serve("b", program)
	b.awaitEvent("checkpointed", 19)
	b.stop()
}

// The same, but the checkpoints have offsets of a namespace with geo-replication, which the simulated hub refuses.
func playRefusedOffset(f *fleet, program client) {
	a := f.serve("a", program)
	a.awaitEvent("checkpointed", 9)
	a.stop()

	f.replaceOffsets("0:9:900")
	f.appendToEach(10)
	b := f.serve("b", program)
	b.awaitEvent("checkpointed", 19)
	b.stop()
}

// replaceOffsets replaces the offset of each checkpoint, and keeps its sequence number.
func (f *fleet) replaceOffsets(offset string) {
	f.t.Helper()
	if f.store == onGateway {
		f.replaceOffsetsInEtcd(offset)
		return
	}

	options := &container.ListBlobsFlatOptions{Include: container.ListBlobsInclude{Metadata: true}}
	page, err := f.blobs.NewListBlobsFlatPager(options).NextPage(f.t.Context())
	require.NoError(f.t, err)

	for _, blob := range page.Segment.BlobItems {
		if strings.Contains(*blob.Name, "/checkpoint/") {
			blob.Metadata["offset"] = &offset
			_, err := f.blobs.NewBlobClient(*blob.Name).SetMetadata(f.t.Context(), blob.Metadata, nil)
			require.NoError(f.t, err)
		}
	}
}

func (f *fleet) replaceOffsetsInEtcd(offset string) {
	f.t.Helper()
	tool, err := etcdstore.NewWithKeeper(f.client, nil, nil)
	require.NoError(f.t, err)
	defer func() { require.NoError(f.t, tool.Close(f.t.Context())) }()

	listed, err := tool.ListCheckpoints(f.t.Context(), f.group())
	require.NoError(f.t, err)

	for _, c := range listed {
		c.Position = c.Position.WithOffset(offset)
		require.NoError(f.t, tool.SetCheckpoint(f.t.Context(), c))
	}
}

// The same as playRestart, but there are no checkpoints until a process stops.
func playRestartWithoutCheckpoints(f *fleet, program client) {
	a := f.serve("a", program)
	a.awaitEvent("handled", 9)
	require.Empty(f.t, f.checkpoints())
	a.stop()

	f.appendToEach(10)
	b := f.serve("b", program)
	b.awaitEvent("handled", 19)
	b.stop()
}

// The first process writes the group's first checkpoints. The second moves those of the first forward.
func playSkipBacklog(f *fleet, program client) {
	a := f.serve("a", program)
	a.awaitCount("opened", f.partitions)
	f.appendToEach(10)
	a.awaitEvent("checkpointed", 19)
	a.stop()

	f.appendToEach(10)
	b := f.serve("b", program)
	b.awaitCount("opened", f.partitions)
	f.appendToEach(10)
	b.awaitEvent("checkpointed", 39)
	b.stop()
}

// The program stops its processor after 20 events, and starts it again.
func playStopAndStart(f *fleet, program client) {
	a := f.serve("a", program)
	a.awaitCount("stopped", 1)

	f.appendToEach(10)
	a.awaitEvent("checkpointed", 19)
	a.stop()
}

func playFailure(f *fleet, program client) {
	f.expiration = shortExpiration
	a := f.serve("a", program)
	a.awaitEvent("checkpointed", 9)
	a.stop()
}

// The program lists the checkpoints while it consumes. It does so between its claim of another owner's partition and
// its first checkpoint, when a listing could be mistaken for the start of a reader.
func playLagMonitor(f *fleet, program client) {
	awaitLag := func(c *consumer, checkpoint, lag int64) {
		c.awaitReport(fmt.Sprint("a lag of ", lag), c.reported(), func(r report) bool {
			return r.Kind == "lag" && r.N == checkpoint && r.Lag == lag
		})
	}

	a := f.serve("a", program)
	awaitLag(a, 9, 0)
	a.awaitEvent("checkpointed", 9)
	a.stop()

	b := f.serve("b", program)
	b.holdHandlers()
	f.appendToEach(10)
	b.awaitEvent("holding", 10)
	awaitLag(b, 9, 10)

	b.checkpointHeld(event{"0", 10})
	awaitLag(b, 19, 0)
	b.awaitEvent("checkpointed", 19)
	b.stop()
}

// Two processes share one partition. The second stays idle until the first stops.
func playStandby(f *fleet, program client) {
	active := f.serve("active", program)
	active.awaitEvent("checkpointed", 9)

	standby := f.serve("standby", program)
	standby.awaitCount("health", 20) // five rounds
	f.appendToEach(10)
	active.awaitEvent("checkpointed", 19)
	require.Zero(f.t, standby.count("opened"), "partitions that the standby has taken")

	active.stop()
	f.appendToEach(10)
	standby.awaitEvent("checkpointed", 29)
	standby.stop()
}

// Three clients share a process, and so a gateway. They take partitions from each other until each has its share.
func playThreeClients(f *fleet, program client) {
	// On Azurite, a client that stops during a round can keep a partition until its ownership expires.
	f.expiration = reopenExpiration

	first := f.serve("first", pythonAsyncio)
	first.awaitEvent("checkpointed", 9)
	first.stop()

	three := f.serve("three", program)
	isBalanced := func() bool {
		shares := make(map[int]int)
		for _, r := range three.matching("opened") {
			shares[r.Client]++
		}
		for _, r := range three.matching("closed") {
			shares[r.Client]--
		}
		return slices.Equal(slices.Collect(maps.Values(shares)), []int{2, 2, 2})
	}

	// Two clients may act on the same listing and take too much, so the first balance need not be the last.
	for attempt := 1; ; attempt++ {
		f.await("each client reads two partitions", isBalanced)
		opened := three.count("opened")
		<-time.After(4 * f.interval)
		if three.count("opened") == opened {
			break
		}
		require.Less(f.t, attempt, 4, "the clients keep taking partitions from each other")
	}

	f.appendToEach(10)
	three.awaitEvent("checkpointed", 19)
	three.stop()
}
