package compare_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// distance is how far the processes are from their hub. Their store is always nearby.
type distance string

const (
	nearby  distance = "nearby"
	farAway distance = "far"
)

var distances = []distance{nearby, farAway}

// processorSite is a hub and the stores, as the processes of a fleet reach them.
type processorSite struct {
	hub              *hubsim.Server
	partitions       int
	connectionString string

	azurite *blobStorage
	round   time.Duration // of the SDK's Processor
	etcd    *apart        // nil until a fleet on Tenure needs it
	t       *testing.T    // whose end stops etcd
}

// processorFleet is the processes of one consumer group, and what they have handled.
type processorFleet struct {
	t       *testing.T
	site    *processorSite
	program processorProgram

	processes []*child.Process // oldest first
	started   int
	output    *os.File
	handled   *tally
}

// newFleet returns a fleet in a new consumer group, without processes. They are killed when t ends.
func (s *processorSite) newFleet(t *testing.T, program processorProgram) *processorFleet {
	t.Helper()
	if program.Contender == onTenure && s.etcd == nil {
		s.etcd = newApart(s.t)
	}

	program.Hub = s.connectionString
	program.Group = fmt.Sprintf("fleet-%x", rand.Uint64())
	program.Storage = s.azurite.connectionString
	program.Round = s.round

	// All processes share a pipe, which keeps their lines in order. With a pipe each, we could read a new owner's first
	// batch before the former owner's last, and take that for a gap.
	lines, output, err := os.Pipe()
	require.NoError(t, err)
	f := &processorFleet{t: t, site: s, program: program, output: output, handled: newTally(s.partitions)}

	var reading sync.WaitGroup
	reading.Go(func() {
		for scanner := bufio.NewScanner(lines); scanner.Scan(); {
			if batch, err := parseBatch(scanner.Text()); assert.NoError(t, err) {
				assert.NoError(t, f.handled.add(batch))
			}
		}
	})
	t.Cleanup(func() {
		assert.NoError(t, output.Close())
		reading.Wait()
		assert.NoError(t, lines.Close())
	})

	return f
}

// add starts n more processes.
func (f *processorFleet) add(n int) {
	f.t.Helper()
	for range n {
		f.started++
		f.program.Name = fmt.Sprint(f.program.Contender, "-", f.started)
		spec, err := json.Marshal(f.program)
		require.NoError(f.t, err)

		command := testkit.Command(os.Args[0])
		command.Env = []string{processorEnv + "=" + string(spec)}
		if f.program.Contender == onTenure {
			command.Env = append(command.Env, "TENURE_ENDPOINTS="+f.site.etcd.endpoints[0])
		}
		command.Stdout = f.output
		command.Stderr = f.t.Output()

		process, err := child.Start(f.program.Name, command)
		require.NoError(f.t, err)
		f.t.Cleanup(process.Kill)
		f.processes = append(f.processes, process)
	}
}

// takeOldest removes the oldest process from the fleet. The caller must stop it.
func (f *processorFleet) takeOldest() *child.Process {
	oldest := f.processes[0]
	f.processes = f.processes[1:]
	return oldest
}

// await waits until condition is true. It fails as soon as a process of the fleet exits.
func (f *processorFleet) await(what string, condition func() bool) {
	f.t.Helper()
	deadline := time.Now().Add(blobTimeout)

	for ticks := time.Tick(25 * time.Millisecond); !condition(); <-ticks {
		require.True(f.t, time.Now().Before(deadline), "timed out waiting until %s", what)

		for _, process := range f.processes {
			select {
			case <-process.Exited():
				f.t.Fatalf("%s exited with status %d before %s", process.Name(), process.Wait(), what)
			default:
			}
		}
	}
}

// isEven asks the hub which process reads each partition. The processes' own reports would flatter both contenders: the
// SDK's former owner keeps its client until its next call, and Tenure hands out a client before its link is attached.
func (f *processorFleet) isEven() bool {
	links := make(map[string]int)
	for _, receiver := range f.site.hub.Receivers() {
		if receiver.Group == f.program.Group {
			links[receiver.Name]++
		}
	}
	return areEven(f.processes, links, f.site.partitions)
}

func (f *processorFleet) awaitEven() {
	f.t.Helper()
	f.await("the shares are even", f.isEven)
}

// awaitCaughtUp waits until the fleet has handled all events that the hub has now. The tally fails on a gap, so no
// event was missed.
func (f *processorFleet) awaitCaughtUp() {
	f.t.Helper()

	var ends []int64
	for _, partition := range f.site.hub.Stats() {
		ends = append(ends, partition.LastSequenceNumber+1)
	}
	f.awaitHandled(ends)
}

// awaitHandled waits until the fleet has handled the events of each partition before its end.
func (f *processorFleet) awaitHandled(ends []int64) {
	f.t.Helper()
	f.await("the events are handled", func() bool {
		return slices.EqualFunc(f.handled.next(), ends, func(next, end int64) bool { return next >= end })
	})
}

// settle waits until the shares are even, and still are after 2 to 7 s. With a fixed time, the next step would always
// fall on the same moment between two rounds of the SDK, or two renewals of a lease.
func (f *processorFleet) settle() {
	f.t.Helper()
	for isSettled := false; !isSettled; isSettled = f.isEven() {
		f.awaitEven()
		<-time.After(f.site.round/5 + rand.N(f.site.round/2))
		f.awaitCaughtUp()
	}
}

// disrupt returns what happens from the start of a step until the fleet has settled again.
func (f *processorFleet) disrupt(step func()) disruption {
	f.t.Helper()
	f.handled.takeDisruption()

	step()
	f.settle()

	return f.handled.takeDisruption()
}

// feed appends an event to each partition in every interval, until stop is called.
func (f *processorFleet) feed(interval time.Duration) (stop func()) {
	stopped := make(chan struct{})

	var feeding sync.WaitGroup
	feeding.Go(func() {
		for ticks := time.Tick(interval); ; {
			select {
			case <-ticks:
				f.site.hub.Append("", f.site.partitions)
			case <-stopped:
				return
			}
		}
	})

	return func() {
		close(stopped)
		feeding.Wait()
	}
}

// countWrites returns the writes to the store in idleRounds of the SDK's rounds. For Tenure these are all of etcd's
// Raft entries, and for the SDK only the writes of ownerships.
func (f *processorFleet) countWrites() float64 {
	f.t.Helper()
	if f.program.Contender != onTenure {
		return countRewrites(f.site.round, func() map[string]string {
			return f.site.azurite.etags(f.t, f.program.Hub, f.program.Group)
		})
	}

	const entries = "etcd_server_proposals_committed_total"
	before := f.site.etcd.metrics(f.t)
	require.Positive(f.t, before.sum(entries, ""), "etcd has no metric %s", entries)

	<-time.After(idleRounds * f.site.round)
	return f.site.etcd.metrics(f.t).since(before, entries, "")
}
