//go:build integration

package upgrade

import (
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/baseline"
	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// A fleet of examples/processor is upgraded and rolled back while events arrive. Moves between the versions may repeat
// events, but lose none.
func TestMixed_ProcessorRolloutLosesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t)

	old := baseline.Example(t, "processor")
	upgraded := build.Require(t, func() (string, error) { return build.Command("examples/processor") })

	f := &processorFleet{
		cluster: c,
		hub:     hubsim.Start(t, hubsim.Options{Partitions: 6, AppendRate: 300}),
		printed: make(map[hubEvent]int),
		missing: make(map[string]int64),
	}

	// The baseline creates the group. Once each partition is in its second batch, the first has a checkpoint.
	f.start(old)
	f.awaitAllEvents()
	f.awaitAllEvents()

	for range replicas - 1 {
		f.start(old)
	}

	// This tree replaces it, one process at a time.
	for range replicas {
		f.replaceOldest(upgraded)
	}

	// The baseline returns, and continues at this tree's checkpoints.
	for range replicas {
		f.replaceOldest(old)
	}

	for range replicas {
		f.stopOldest()
	}

	c.requireNothingCorrupt(earlier)

	// A version that ignored the other's checkpoints would lose nothing either: it would start at the earliest event.
	for _, partition := range f.hub.Stats() {
		require.Equal(t, 1, f.printed[hubEvent{partition.ID, 0}], "the first event of partition %s", partition.ID)
	}

	t.Logf("%d of %d events were repeated", f.lines-len(f.printed), len(f.printed))
}

// processorFleet runs processes of examples/processor, and records the events that they print.
type processorFleet struct {
	*cluster

	hub     *hubsim.Server
	running []*child.Process // oldest first
	started int

	mu      sync.Mutex
	printed map[hubEvent]int // how often
	missing map[string]int64 // by partition: the first event that no process has printed
	lines   int
}

type hubEvent struct {
	partition string
	sequence  int64
}

// start starts a process, and waits until it has printed an event.
func (f *processorFleet) start(program string) {
	f.t.Helper()

	f.started++
	name := fmt.Sprint("process ", f.started)

	cmd := testkit.Command(program)
	cmd.Env = append(f.environment(), "EVENTHUB_CONNECTION_STRING="+f.hub.HubConnectionString())
	stdout, err := cmd.StdoutPipe()
	require.NoError(f.t, err)
	stderr, err := cmd.StderrPipe()
	require.NoError(f.t, err)

	reads := make(chan struct{})
	noteReading := sync.OnceFunc(func() { close(reads) })
	events := child.Stream{From: stdout, Line: func(line []byte) {
		f.record(string(line))
		noteReading()
	}}
	logs := child.Stream{From: stderr, Line: func(line []byte) { f.t.Logf("%s: %s", name, line) }}

	process, err := child.Start(name, cmd, events, logs)
	require.NoError(f.t, err)
	f.t.Cleanup(process.Kill)
	f.running = append(f.running, process)

	select {
	case <-reads:
	case <-process.Exited():
		f.t.Fatalf("%s has exited", name)
	case <-time.After(patience):
		f.t.Fatalf("%s has printed no event within %v", name, patience)
	}
}

func (f *processorFleet) record(line string) {
	var event hubEvent
	if _, err := fmt.Sscan(line, &event.partition, &event.sequence); err != nil {
		f.t.Errorf("a process printed %q: %v", line, err)
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.lines++
	f.printed[event]++
	for f.printed[hubEvent{event.partition, f.missing[event.partition]}] > 0 {
		f.missing[event.partition]++
	}
}

// replaceOldest replaces a process as a Deployment does: it starts the new one before it stops the old one.
func (f *processorFleet) replaceOldest(program string) {
	f.t.Helper()

	f.start(program)
	f.stopOldest()
	f.awaitAllEvents()
}

// stopOldest sends SIGTERM, and requires a clean exit.
func (f *processorFleet) stopOldest() {
	f.t.Helper()

	process := f.running[0]
	f.running = f.running[1:]
	require.NoError(f.t, process.Signal(syscall.SIGTERM))

	select {
	case <-process.Exited():
		require.Zero(f.t, process.Wait(), "the exit code of %s", process.Name())
	case <-time.After(patience):
		f.t.Fatalf("%s has not exited within %v", process.Name(), patience)
	}
}

// awaitAllEvents waits until each partition's events are printed without a gap, up to one that is yet to arrive. So
// each partition has a reader among the running processes.
func (f *processorFleet) awaitAllEvents() {
	f.t.Helper()

	for _, partition := range f.hub.Stats() {
		next := partition.LastSequenceNumber + 1

		require.EventuallyWithT(f.t, func(t *assert.CollectT) {
			f.mu.Lock()
			defer f.mu.Unlock()

			assert.Greater(t, f.missing[partition.ID], next, "the first missing event of partition %s", partition.ID)
		}, patience, 20*time.Millisecond)
	}
}
