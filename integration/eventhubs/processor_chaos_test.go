//go:build integration

package eventhubs_test

import (
	"cmp"
	"encoding/json"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// Processors are killed, stopped, frozen and cut off from etcd, and the hub drops their links. The faults overlap.
func TestProcessorChaos_FaultsLoseNothing(t *testing.T) {
	t.Parallel()
	f := newProcessorFleet(t, ttl)

	// The group must recover from each round of faults.
	for began := time.Now(); time.Since(began) < chaosDuration(t); {
		for range 1 + f.random.IntN(6) {
			f.injectFault()
			f.pause(2 * ttl)
		}

		f.healAll()
		f.awaitAll()
	}

	f.stopAll()

	t.Logf("%d events were repeated", f.requireNoneLostInAnyOrder())
	f.requireNoBatchAfterTakeover()
	f.requireNoRepeatAfterCheckpoint()
}

// Processors get SIGTERM and start again, often while an earlier move is still in progress.
func TestProcessorChaos_DeploysRepeatNothing(t *testing.T) {
	t.Parallel()
	f := newProcessorFleet(t, lastingTTL)

	for began := time.Now(); time.Since(began) < chaosDuration(t); f.pause(time.Second) {
		if r := f.pick(); r.process == nil {
			f.start(r)
		} else {
			f.stop(r)
		}
	}

	f.healAll()
	f.awaitAll()
	f.stopAll()

	require.Zero(t, f.requireNoneLostInAnyOrder(), "repeated events")
	f.requireNoOverlap()
}

// chaosDuration returns how long a test injects faults. "make chaos" sets it.
func chaosDuration(t *testing.T) time.Duration {
	t.Helper()

	duration, err := time.ParseDuration(cmp.Or(os.Getenv("TENURE_CHAOS"), "20s"))
	require.NoError(t, err)

	return duration
}

// processorFleet runs processes of runReportingProcessor, and records their reports.
type processorFleet struct {
	*hubTest

	leaseTTL time.Duration
	random   *rand.Rand
	replicas []*replica

	reporting sync.Mutex
	reports   map[string][]report // by partition
}

// replica is an owner ID, whose processes run one after the other.
type replica struct {
	name    string
	etcd    *faultproxy.Proxy
	process *child.Process // nil unless it was started, and neither stopped nor killed
}

// newProcessorFleet starts three processes on a hub that keeps receiving events.
func newProcessorFleet(t *testing.T, leaseTTL time.Duration) *processorFleet {
	t.Helper()
	testkit.SkipIfShort(t)

	// The seed determines the faults, but not what the processes do meanwhile.
	seed := rand.Uint64()
	if text := os.Getenv("TENURE_CHAOS_SEED"); text != "" {
		require.NoError(t, json.Unmarshal([]byte(text), &seed))
	}
	t.Logf("TENURE_CHAOS_SEED=%d", seed)

	f := &processorFleet{
		hubTest:  newHubTest(t, hubsim.Options{Partitions: 6, Events: 3000, AppendRate: 300}),
		leaseTTL: leaseTTL,
		random:   rand.New(rand.NewPCG(seed, 1)),
		reports:  make(map[string][]report),
	}

	for _, name := range []string{"a", "b", "c"} {
		r := &replica{name: name, etcd: faultproxy.New(t, strings.TrimPrefix(f.etcd[0], "http://"))}
		f.replicas = append(f.replicas, r)
		f.start(r)
	}

	return f
}

func (f *processorFleet) pick() *replica { return f.replicas[f.random.IntN(len(f.replicas))] }

// pause lets the processes run for a random time up to limit.
func (f *processorFleet) pause(limit time.Duration) {
	testkit.Sleep(f.t, time.Duration(f.random.Int64N(int64(limit))))
}

// start starts a replica's process, and waits until it handles SIGTERM.
func (f *processorFleet) start(r *replica) {
	f.t.Helper()
	f.t.Logf("%s starts", r.name)

	self, err := os.Executable()
	require.NoError(f.t, err)

	cmd := testkit.Command(self)
	cmd.Env = append(os.Environ(), processorEnv+"=1", "EVENTHUB_CONNECTION_STRING="+f.connectionString(),
		"TENURE_OWNER_ID="+r.name, "TENURE_ENDPOINTS="+r.etcd.Addr(), "TENURE_TTL="+f.leaseTTL.String())
	stdout, err := cmd.StdoutPipe()
	require.NoError(f.t, err)
	stderr, err := cmd.StderrPipe()
	require.NoError(f.t, err)

	started := make(chan struct{})
	reports := child.Stream{From: stdout, Line: func(line []byte) {
		var reported report
		switch err := json.Unmarshal(line, &reported); {
		case err != nil:
			f.t.Errorf("%s printed %q: %v", r.name, line, err)
		case reported.Kind == reportStarted:
			close(started)
		default:
			f.record(reported)
		}
	}}
	logs := child.Stream{From: stderr, Line: func(line []byte) { f.t.Logf("%s: %s", r.name, line) }}

	r.process, err = child.Start(r.name, cmd, reports, logs)
	require.NoError(f.t, err)
	f.t.Cleanup(r.process.Kill)

	select {
	case <-started:
	case <-r.process.Exited():
		f.t.Fatalf("%s has exited at its start", r.name)
	}
}

func (f *processorFleet) record(r report) {
	f.reporting.Lock()
	f.reports[r.Partition] = append(f.reports[r.Partition], r)
	f.reporting.Unlock()

	if r.Kind == reportBatch {
		for sequence := r.First; sequence <= r.Last; sequence++ {
			f.recordHandled(r.Partition, handledEvent{r.Owner, sequence}, false)
		}
	}
}

// signal sends a signal to a replica's process, which must not have exited by itself.
func (f *processorFleet) signal(r *replica, signal syscall.Signal) {
	f.t.Helper()
	f.t.Logf("%s gets signal: %v", r.name, signal)

	require.NoError(f.t, r.process.Signal(signal))
}

// stop sends SIGTERM, and requires a clean exit.
func (f *processorFleet) stop(r *replica) {
	f.t.Helper()

	f.signal(r, syscall.SIGCONT)
	f.signal(r, syscall.SIGTERM)

	select {
	case <-r.process.Exited():
	case <-time.After(awaitTimeout):
		f.t.Fatalf("%s has not exited within %v", r.name, awaitTimeout)
	}

	require.Zero(f.t, r.process.Wait(), "the exit code of %s", r.name)
	r.process = nil
}

func (f *processorFleet) stopAll() {
	f.t.Helper()

	for _, r := range f.replicas {
		f.stop(r)
	}
}

// injectFault injects a random fault, or starts a process.
func (f *processorFleet) injectFault() {
	f.t.Helper()

	r := f.pick()
	if r.process == nil {
		f.start(r)
		return
	}

	switch f.random.IntN(8) {
	case 0:
		f.signal(r, syscall.SIGKILL)
		r.process.Wait()
		r.process = nil
	case 1:
		f.stop(r)
	case 2, 3:
		f.signal(r, syscall.SIGSTOP)
	case 4:
		f.t.Logf("%s loses etcd", r.name)
		r.etcd.Silence()
	case 5:
		f.t.Log("all lose etcd")
		for _, each := range f.replicas {
			each.etcd.Cut()
		}
	case 6:
		f.t.Logf("the hub detaches %d links", f.hub.DetachLinks())
	case 7:
		f.t.Logf("the hub drops %d connections", f.hub.DropConnections())
	}
}

// healAll ends all faults, and starts the missing processes.
func (f *processorFleet) healAll() {
	f.t.Helper()

	for _, r := range f.replicas {
		r.etcd.Heal(faultproxy.DeliverHeld)

		if r.process == nil {
			f.start(r)
		} else {
			f.signal(r, syscall.SIGCONT)
		}
	}
}

// requireNoBatchAfterTakeover checks that a former owner gets no events from a call that begins after its successor's
// claim. A frozen process may still finish the batch that it has.
func (f *processorFleet) requireNoBatchAfterTakeover() {
	f.t.Helper()

	f.forEachBatchAfter(reportClaim, func(claim, batch report) {
		if batch.Token < claim.Token {
			f.t.Fatalf("a former owner has received %+v\nafter the claim %+v", batch, claim)
		}
	})
}

// requireNoRepeatAfterCheckpoint checks that no call returns an event that an earlier checkpoint has covered.
func (f *processorFleet) requireNoRepeatAfterCheckpoint() {
	f.t.Helper()

	f.forEachBatchAfter(reportStored, func(stored, batch report) {
		if batch.First <= stored.Last {
			f.t.Fatalf("the batch %+v\nrepeats events up to the checkpoint %+v", batch, stored)
		}
	})
}

// forEachBatchAfter calls check for each batch, with the furthest claim or checkpoint of its partition that was
// reported before the program asked for the batch.
func (f *processorFleet) forEachBatchAfter(kind reportKind, check func(furthest, batch report)) {
	f.t.Helper()

	for partition := range f.reports {
		earlier := f.sorted(partition, kind, func(r report) time.Duration { return r.At })
		require.NotEmpty(f.t, earlier, "partition %s has no report of the kind %q", partition, kind)

		furthest := report{Last: -1}
		for _, batch := range f.sorted(partition, reportBatch, func(r report) time.Duration { return r.Asked }) {
			for ; len(earlier) > 0 && earlier[0].At < batch.Asked; earlier = earlier[1:] {
				if earlier[0].Token > furthest.Token || earlier[0].Last > furthest.Last {
					furthest = earlier[0]
				}
			}

			check(furthest, batch)
		}
	}
}

// requireNoOverlap checks that each batch of a partition was handled before any process received the next one.
func (f *processorFleet) requireNoOverlap() {
	f.t.Helper()

	moves := 0
	for partition := range f.reports {
		batches := f.sorted(partition, reportBatch, func(r report) time.Duration { return r.Received })
		for i := 1; i < len(batches); i++ {
			previous, next := batches[i-1], batches[i]
			if next.Received < previous.At || next.First != previous.Last+1 {
				f.t.Fatalf("the batch %+v\ndoes not follow %+v", next, previous)
			}

			if next.Token != previous.Token {
				moves++
			}
		}
	}

	f.t.Logf("%d moves", moves)
}

// sorted returns a partition's reports of one kind, ordered by a time. All processes must have exited.
func (f *processorFleet) sorted(partition string, kind reportKind, by func(report) time.Duration) []report {
	reports := slices.DeleteFunc(slices.Clone(f.reports[partition]), func(r report) bool { return r.Kind != kind })
	slices.SortFunc(reports, func(a, b report) int { return cmp.Compare(by(a), by(b)) })

	return reports
}
