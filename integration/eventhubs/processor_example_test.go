//go:build integration

package eventhubs_test

import (
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

var buildProcessor = sync.OnceValues(func() (string, error) { return build.Command("examples/processor") })

// SIGTERM finds each reader in the middle of a batch, because the hub never lets up.
func TestProcessorExample_RestartRepeatsNothing(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	program, err := buildProcessor()
	require.NoError(t, err)
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})

	for _, name := range []string{"first", "second", "third"} {
		process := s.runExample(program, name)
		s.awaitShares(map[string]int{name: 4})
		process.stop()
	}

	s.requireOnceInOrder()
}

// If the Processor gave the partition up at SIGTERM, another process could open it, and repeat the current batch.
func TestProcessorExample_KeepsPartitionUntilLastCheckpoint(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	program, err := buildProcessor()
	require.NoError(t, err)
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 2, BodySize: 200_000})

	store, err := etcdstore.NewCheckpointStore(t.Context(), etcdtest.NewClient(t, s.etcd), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close(t.Context())) }()

	// The program blocks in its first event, which is larger than a pipe holds.
	cmd := testkit.CommandContext(t.Context(), program)
	cmd.Env = append(os.Environ(),
		"EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString(), "TENURE_ENDPOINTS="+strings.Join(s.etcd, ","))
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = stdout.Read(make([]byte, 1))
	require.NoError(t, err)

	// After SIGTERM, the process still owns the partition.
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.Never(t, func() bool {
		listed, err := store.ListOwnership(t.Context(), s.group())
		return err == nil && (len(listed) != 1 || listed[0].OwnerID == "")
	}, 2*time.Second, 100*time.Millisecond, "the partition was given up")

	// Once its output is read, the program stores the checkpoint, and exits.
	_, err = io.Copy(io.Discard, stdout)
	require.NoError(t, err)
	require.NoError(t, cmd.Wait())

	checkpoints, err := store.ListCheckpoints(t.Context(), s.group())
	require.NoError(t, err)
	require.Len(t, checkpoints, 1)
}

// These are the steps of docs/go/processor.md.
func TestProcessorExample_SurvivesJoinAndCrash(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	program, err := buildProcessor()
	require.NoError(t, err)
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})

	// The second process takes half of the partitions.
	first := s.runExample(program, "first")
	s.awaitShares(map[string]int{"first": 4})
	second := s.runExample(program, "second")
	s.awaitShares(map[string]int{"first": 2, "second": 2})

	// It is killed. The first process has closed the readers that it lost, so its Processor can open them again.
	second.kill()
	s.awaitShares(map[string]int{"first": 4})
	s.awaitAll()
	first.stop()

	// No event is missing. The processes have a pipe each, so their lines may have been read in any order.
	for partition, handled := range s.handled {
		var numbers []int64
		for _, h := range handled {
			numbers = append(numbers, h.sequence)
		}

		slices.Sort(numbers)
		numbers = slices.Compact(numbers)
		require.Equal(t, harness.NumbersBelow(len(numbers)), numbers, "partition %s", partition)
	}
}
