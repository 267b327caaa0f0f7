//go:build integration

package eventhubs_test

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/record"
)

// keyTest starts processes that run runKeyConsumer, and records when each event was last handled.
type keyTest struct {
	*hubTest

	failing string // see keysEnv
	mu      sync.Mutex
	last    map[string]map[int64]int64 // by partition and event
	events  int                        // different ones
	total   int
}

func newKeyTest(t *testing.T, partitions, events int) *keyTest {
	t.Helper()
	testkit.SkipIfShort(t)
	return &keyTest{
		hubTest: newHubTest(t, hubsim.Options{Partitions: partitions, Events: events, BodySize: 100}),
		failing: t.TempDir(), last: make(map[string]map[int64]int64),
	}
}

func (k *keyTest) fail(key string) {
	k.t.Helper()
	require.NoError(k.t, os.WriteFile(filepath.Join(k.failing, key), nil, 0o600))
}

func (k *keyTest) mend(key string) {
	k.t.Helper()
	require.NoError(k.t, os.RemoveAll(filepath.Join(k.failing, key)))
}

// start starts a process. ended is closed when it has exited, and everything that it printed is recorded.
func (k *keyTest) start(owner string) (process *os.Process, ended chan struct{}) {
	k.t.Helper()
	self, err := os.Executable()
	require.NoError(k.t, err)
	command := testkit.CommandContext(k.t.Context(), self)
	command.Env = append(os.Environ(), keysEnv+"="+k.failing, "OWNER="+owner, "ETCD_ENDPOINTS="+strings.Join(k.etcd, ","),
		"EVENTHUB_CONNECTION_STRING="+k.hub.HubConnectionString())
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	require.NoError(k.t, err)
	require.NoError(k.t, command.Start())
	ended = make(chan struct{})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			var at, event int64
			var partition string
			if n, _ := fmt.Sscan(lines.Text(), &at, &partition, &event); n == 3 { // It may be killed in the middle of a line.
				k.record(partition, event, at)
			}
		}
		_ = command.Wait() // fails if it was killed
	}()
	return command.Process, ended
}

func (k *keyTest) record(partition string, event, at int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.last[partition] == nil {
		k.last[partition] = make(map[int64]int64)
	}
	if k.last[partition][event] == 0 {
		k.events++
	}
	k.total++
	k.last[partition][event] = max(k.last[partition][event], at)
}

func (k *keyTest) awaitEvents(n int) {
	k.t.Helper()
	require.Eventually(k.t, func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		return k.events >= n
	}, 5*time.Minute, 10*time.Millisecond)
}

// requireInOrder checks that all events were handled, and that the newest event of each key was handled last.
func (k *keyTest) requireInOrder(perPartition int) {
	k.t.Helper()
	for partition, last := range k.last {
		require.Len(k.t, last, perPartition)
		newest := make(map[string]int64)
		for event := range int64(perPartition) {
			key := keyOf(event)
			require.Greater(k.t, last[event], newest[key], "partition %s, event %d of key %s", partition, event, key)
			newest[key] = last[event]
		}
	}
}

// One key of a partition fails for a long time, while a hundred thousand events with other keys are handled. The
// process is killed in the meantime. In the end, all events are handled, in order for each key.
func TestKeyOrder_HoldsWhileOneKeyFails(t *testing.T) {
	t.Parallel()
	const events, healthy = 100_000, 100_000 - 100_000/allKeys
	k := newKeyTest(t, 1, events)
	k.fail("0")
	process, ended := k.start("a")
	k.awaitEvents(healthy / 2)
	require.NoError(t, process.Kill())
	<-ended
	process, ended = k.start("a")
	k.awaitEvents(healthy)
	require.NoError(t, process.Signal(syscall.SIGTERM))
	<-ended
	require.Less(t, k.total-healthy, 2000, "repeated events")
	k.mend("0")
	process, ended = k.start("a")
	k.awaitEvents(events)

	// The last events were handled by an earlier process. They leave the list once this one has read past them.
	require.Eventually(t, func() bool { return k.checkpoint().State.Ahead == "" }, time.Minute, 50*time.Millisecond)
	require.NoError(t, process.Signal(syscall.SIGTERM))
	<-ended
	k.requireInOrder(events)
	require.Empty(t, k.checkpoint().State.Ahead)
}

// Processes share a hub, and each handles 16 keys of a partition concurrently. They are killed, paused and stopped at
// random, and random keys fail for a while. No event is lost, and each key's events are in order.
func TestKeyOrder_HoldsUnderChaos(t *testing.T) {
	t.Parallel()
	lasts := chaosDuration(t)
	seed := rand.Uint64()
	t.Logf("seed %d", seed) // It determines the faults, but not what the processes do meanwhile.
	random := rand.New(rand.NewPCG(seed, 1))
	for began := time.Now(); time.Since(began) < lasts; {
		const partitions, perPartition = 4, 50_000
		k := newKeyTest(t, partitions, partitions*perPartition)
		owners := []string{"a", "b", "c"}
		processes, ended := make([]*os.Process, len(owners)), make([]chan struct{}, len(owners))
		for i, owner := range owners {
			processes[i], ended[i] = k.start(owner)
		}
		store := k.store()
		// When all events have been handled, a process may still be repeating some. So wait for the checkpoints.
		for done := 0; done < partitions; {
			i, key := random.IntN(len(owners)), strconv.Itoa(random.IntN(allKeys))
			k.fail(key)
			// A process may still be exiting after an earlier signal. Signals then fail, which is harmless.
			signals := []os.Signal{syscall.SIGKILL, syscall.SIGTERM, syscall.SIGSTOP, syscall.SIGCONT}
			_ = processes[i].Signal(signals[random.IntN(len(signals))])
			testkit.Sleep(t, time.Duration(random.Int64N(int64(2*ttl))))
			k.mend(key)
			_ = processes[i].Signal(syscall.SIGCONT)
			select {
			case <-ended[i]:
				processes[i], ended[i] = k.start(owners[i])
			default:
			}
			checkpoints, err := store.ListCheckpoints(t.Context(), record.FoldGroup(k.group()))
			require.NoError(t, err)
			done = 0
			for _, c := range checkpoints {
				if c.Position.HasSequenceNumber() && c.Position.SequenceNumber() == perPartition-1 {
					done++
				}
			}
		}
		for i, process := range processes {
			_ = process.Signal(syscall.SIGTERM)
			<-ended[i]
		}
		k.requireInOrder(perPartition)
		t.Logf("%d events were repeated", k.total-k.events)
	}
}
