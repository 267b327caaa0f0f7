package compare_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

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
	afterKill    = "kill"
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
	azurite    *blobStorage
	idle, busy *hubsim.Server // busy gets an event per partition every 2 s
	groups     atomic.Int64
}

// benchGateway compares the Blob gateway with Azurite.
func benchGateway(t *testing.T, m mode) figures {
	if m != full {
		t.Skip("a single round waits two minutes for the SDK's default timers")
	}

	s := make(map[string]series)
	for _, round := range newGatewayBench(t).run(t, m.rounds()) {
		for candidate, measured := range round {
			if s[candidate] == nil {
				s[candidate] = make(series)
			}
			s[candidate].add(measured)
		}
	}
	if t.Failed() {
		return nil // The series are incomplete.
	}

	times := func(candidate, measure string) figure {
		return lessIsBetter(s[candidate][measure], s[viaAzurite][measure])
	}
	totals := func(measure string) figure {
		return counts(total(s[viaGateway][measure]), total(s[viaAzurite][measure]))
	}
	return figures{
		"kill":                   times(viaGateway, afterKill),
		"kill with the gateway":  times(viaKilledGateway, afterKill),
		"kill with a sidecar":    times(viaSidecar, afterKill),
		"cold start":             times(viaGateway, coldStart),
		"cold start without IDs": times(viaGatewayNoIDs, coldStart),
		"pause":                  times(viaGateway, afterPause),
		"moved back":             totals(movedBack),
		"writes at rest":         totals(writesAtRest),
	}
}

func newGatewayBench(t *testing.T) *gatewayBench {
	t.Helper()
	return &gatewayBench{
		tenure: buildTenure(t), etcd: newApart(t), azurite: startAzurite(t),
		idle: hubsim.Start(t, hubsim.Options{Hub: "idle", Partitions: coldPartitions}),
		busy: hubsim.Start(t, hubsim.Options{Hub: "busy", Partitions: busyPartitions, AppendRate: busyPartitions / 2}),
	}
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

// idleRounds is for how many of the SDK's rounds the writes of a fleet at rest are counted.
const idleRounds = 3

// coldStart measures a cold start, and then counts the ownership writes of the balanced fleet.
func (b *gatewayBench) coldStart(t *testing.T, setup blobSetup) measures {
	f := b.newFleet(t, setup, b.idle, coldPartitions)
	m := measures{coldStart: f.start(4)}
	if setup == gatewayWithoutIDs {
		return m
	}
	m[writesAtRest] = countRewrites(sdkRound, f.etags)
	return m
}

// countRewrites returns how often ETags change in idleRounds of the SDK's rounds.
func countRewrites(round time.Duration, etags func() map[string]string) (writes float64) {
	before := etags()
	for range 2 * idleRounds {
		<-time.After(round / 2) // shorter than any round, so that no write is missed
		now := etags()
		for partition, etag := range now {
			if etag != before[partition] {
				writes++
			}
		}
		before = now
	}
	return writes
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
