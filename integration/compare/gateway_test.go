package compare_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/azurite"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

const aboutGateway = "Each process runs the Go SDK's Processor with its default options (balanced, a round every " +
	"8 to 13 s, expiration after 60 s) and its unmodified BlobStore, on the simulated hub. The store connects to " +
	"`tenure serve`, or to Azurite, which emulates Blob storage and is not the service. These times depend on the " +
	"SDK's timers and hardly on the speed of the store, so the fleets of all %d rounds overlap.\n\n" +
	"- **Cold start:** 4 processes start together on 32 partitions, until each has opened 8.\n" +
	"- **`kill -9`:** one of 3 processes on 6 partitions is killed and not restarted, until the others have received " +
	"an event from each of its partitions.\n" +
	"- **Pause:** one of 2 processes on 6 partitions gets SIGSTOP between an event and its checkpoint, until the other " +
	"has received an event from each of its partitions. It resumes after the new owner has written a later " +
	"checkpoint.\n\n" +
	"Unless a row says otherwise, the gateway is the parent of the process, has the default TTL of 10 s, and knows the " +
	"partition IDs from `--partitions`."

// Candidates.
const (
	viaAzurite       = "Azurite"
	viaGateway       = "the gateway"
	viaGatewayNoIDs  = "a process whose gateway lacks the partition IDs"
	viaKilledGateway = "a process and its gateway"
	viaSidecar       = "a process whose gateway is a sidecar"
)

// Measures.
const (
	coldStart    = "cold start"
	afterKill    = "`kill -9`"
	afterPause   = "pause"
	movedBack    = "moved back"
	writesAtRest = "writes at rest"
)

const (
	sdkRound                       = 10 * time.Second // the Processor's default interval
	coldPartitions, busyPartitions = 32, 6
)

// gatewayBench holds the servers that all fleets share.
type gatewayBench struct {
	tenure     string // path of the command
	etcd       *apart
	azurite    string // connection string
	blobs      *checkpoints.BlobStore
	idle, busy *hubsim.Server // busy gets an event per partition every 2 s
	groups     atomic.Int64
}

// gatewaySection compares the Blob gateway with Azurite, and returns the results in Markdown.
func gatewaySection(t *testing.T, rounds int) string {
	t.Helper()
	b := newGatewayBench(t)
	o := results{comparison: comparison{
		name: "The Blob gateway", about: fmt.Sprintf(aboutGateway, rounds), candidates: []candidate{{name: viaGateway}},
		rows: []row{
			{measure: afterKill, target: 5},
			{measure: afterKill, subject: viaKilledGateway},
			{measure: afterKill, subject: viaSidecar},
			{measure: coldStart, target: 4},
			{measure: coldStart, subject: viaGatewayNoIDs},
			{measure: afterPause},
		},
	}}
	for i := range o.rows {
		r := &o.rows[i]
		r.unit, r.scale, r.lessIsBetter, r.peer = "s", 1, true, viaAzurite
	}
	o.rounds = b.run(t, rounds)
	if t.Failed() {
		return ""
	}
	var text strings.Builder
	text.WriteString(o.table() + "\n| | Tenure | Azurite | target |\n|---|--:|--:|--:|\n")
	for _, r := range []struct{ name, measure string }{
		{fmt.Sprintf("pauses after which the checkpoint moved back, of %d", rounds), movedBack},
		{fmt.Sprintf("ownership writes at rest: 32 partitions, %d times %v", rounds, restingTime), writesAtRest},
	} {
		ours, met := total(o.values(viaGateway, r.measure)), "met"
		if ours > 0 {
			met = "**missed**"
		}
		fmt.Fprintf(&text, "| %s | %.0f | %.0f | 0, %s |\n", r.name, ours, total(o.values(viaAzurite, r.measure)), met)
	}
	return text.String() + "\n"
}

func newGatewayBench(t *testing.T) *gatewayBench {
	t.Helper()
	b := &gatewayBench{
		tenure: buildTenure(t), etcd: newApart(t), azurite: azurite.Start(t).ConnectionString(),
		idle: hubsim.Start(t, hubsim.Options{Hub: "idle", Partitions: coldPartitions}),
		busy: hubsim.Start(t, hubsim.Options{Hub: "busy", Partitions: busyPartitions, AppendRate: busyPartitions / 2}),
	}
	client, err := container.NewClientFromConnectionString(b.azurite, blobContainer, nil)
	require.NoError(t, err)
	_, err = client.Create(t.Context(), nil)
	require.NoError(t, err)
	b.blobs, err = checkpoints.NewBlobStore(client, nil)
	require.NoError(t, err)
	return b
}

// run runs all scenarios of all rounds concurrently, and returns the results of each round by candidate.
func (b *gatewayBench) run(t *testing.T, rounds int) []map[string]measures {
	t.Helper()
	scenarios := []struct {
		name, candidate string
		setup           blobSetup
		measure         func(*testing.T, blobSetup) measures
	}{
		{"cold start on Azurite", viaAzurite, onAzurite, b.coldStart},
		{"cold start without IDs", viaGatewayNoIDs, gatewayWithoutIDs, b.coldStart},
		{"cold start", viaGateway, gatewayAsParent, b.coldStart},
		{"pause on Azurite", viaAzurite, onAzurite, b.pause},
		{"pause", viaGateway, gatewayAsParent, b.pause},
		{"kill on Azurite", viaAzurite, onAzurite, b.kill},
		{"kill with a sidecar", viaSidecar, gatewayAsSidecar, b.kill},
		{"kill with the gateway", viaKilledGateway, gatewayAsParent, b.killWithGateway},
		{"kill", viaGateway, gatewayAsParent, b.kill},
	}
	// Only starting a process takes much CPU time, so fleets start one after the other.
	starts := time.NewTicker(3 * time.Second)
	defer starts.Stop()
	all := make([]map[string]measures, rounds)
	var mu sync.Mutex
	var running sync.WaitGroup
	for round := range all {
		all[round] = make(map[string]measures)
		for _, s := range scenarios {
			all[round][s.candidate] = make(measures)
		}
		for _, s := range scenarios {
			<-starts.C
			running.Go(func() {
				t.Run(fmt.Sprintf("%s %d", s.name, round+1), func(t *testing.T) {
					measured := s.measure(t, s.setup)
					t.Log(measured)
					mu.Lock()
					defer mu.Unlock()
					maps.Copy(all[round][s.candidate], measured)
				})
			})
		}
	}
	running.Wait()
	return all
}

func (b *gatewayBench) newFleet(t *testing.T, setup blobSetup, hub *hubsim.Server, partitions int) *blobFleet {
	return &blobFleet{
		t: t, bench: b, setup: setup, hub: hub, partitions: partitions,
		group: fmt.Sprintf("fleet-%d", b.groups.Add(1)), changed: make(chan struct{}, 1),
	}
}

const restingTime = 3 * sdkRound

// coldStart measures a cold start, and then counts the ownership writes of the balanced fleet.
func (b *gatewayBench) coldStart(t *testing.T, setup blobSetup) measures {
	f := b.newFleet(t, setup, b.idle, coldPartitions)
	m := measures{coldStart: f.start(4)}
	if setup == gatewayWithoutIDs {
		return m
	}
	const interval = sdkRound / 2 // shorter than any round, so that no write is missed
	before := f.etags()
	for range restingTime / interval {
		<-time.After(interval)
		now := f.etags()
		for partition, etag := range now {
			if etag != before[partition] {
				m[writesAtRest]++
			}
		}
		before = now
	}
	return m
}

// steadyFleet starts a fleet, and returns it with a random process at a random moment after it is balanced. Otherwise
// every fault would hit right after a round.
func (b *gatewayBench) steadyFleet(t *testing.T, setup blobSetup, processes int) (*blobFleet, *blobProcess) {
	f := b.newFleet(t, setup, b.busy, busyPartitions)
	f.start(processes)
	<-time.After(sdkRound/2 + rand.N(sdkRound))
	return f, f.processes[rand.N(processes)]
}

func (b *gatewayBench) kill(t *testing.T, setup blobSetup) measures {
	f, victim := b.steadyFleet(t, setup, 3)
	return measures{afterKill: f.takeover(victim, func() { f.signal(victim, syscall.SIGKILL) })}
}

// killWithGateway kills the gateway, which takes its child with it, and so leaves the lease to expire.
func (b *gatewayBench) killWithGateway(t *testing.T, setup blobSetup) measures {
	f, victim := b.steadyFleet(t, setup, 3)
	return measures{afterKill: f.takeover(victim, func() { require.NoError(t, victim.command.Process.Kill()) })}
}

// pause measures the takeover from a paused process, and whether the store accepts its late checkpoint.
func (b *gatewayBench) pause(t *testing.T, setup blobSetup) measures {
	f, victim := b.steadyFleet(t, setup, 2)
	var late blobReport
	m := measures{afterPause: f.takeover(victim, func() {
		f.signal(victim, syscall.SIGUSR1)
		late = f.awaitReport(victim, "a checkpoint is delayed", func(r blobReport) bool {
			return r.Kind == checkpointDelayed
		})
		f.signal(victim, syscall.SIGSTOP)
	})}
	successor := f.processes[1-slices.Index(f.processes, victim)]
	f.awaitReport(successor, "the new owner writes a later checkpoint", func(r blobReport) bool {
		return r.Kind == checkpointWritten && r.Partition == late.Partition && r.SequenceNumber > late.SequenceNumber
	})
	f.signal(victim, syscall.SIGCONT)
	outcome := f.awaitReport(victim, "the late checkpoint is answered", func(r blobReport) bool {
		return (r.Kind == checkpointWritten || r.Kind == checkpointRejected) &&
			r.Partition == late.Partition && r.SequenceNumber == late.SequenceNumber
	})
	if outcome.Kind == checkpointWritten {
		m[movedBack] = 1
	}
	return m
}

func total(values []float64) (sum float64) {
	for _, v := range values {
		sum += v
	}
	return sum
}
