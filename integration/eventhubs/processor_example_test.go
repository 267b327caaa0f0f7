//go:build integration

package eventhubs_test

import (
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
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
	s := newHubTest(t, hubsim.Options{Partitions: 2, BodySize: 200_000})
	s.hub.Append("0", 1)

	// The program blocks in the event of partition 0, which is larger than a pipe holds. Partition 1 is idle.
	cmd := testkit.CommandContext(t.Context(), program)
	cmd.Env = append(os.Environ(), "TENURE_OWNER_ID=a", "TENURE_TTL=120s", "TENURE_DRAIN_TIMEOUT=120s",
		"EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString(), "TENURE_ENDPOINTS="+strings.Join(s.etcd, ","))
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = stdout.Read(make([]byte, 1))
	require.NoError(t, err)

	owners := s.ownersInEtcd()
	require.Eventually(t, func() bool { return len(owners()) == 2 }, awaitTimeout, 20*time.Millisecond)

	// SIGTERM drains both partitions, but the process releases only the idle one.
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.Eventually(t, func() bool { return owners()["1"] == "" }, awaitTimeout, 20*time.Millisecond)
	require.Equal(t, map[string]string{"0": "a"}, owners())

	// Once its output is read, the program stores the checkpoint, and exits.
	_, err = io.Copy(io.Discard, stdout)
	require.NoError(t, err)
	require.NoError(t, cmd.Wait())

	require.Empty(t, owners())
	require.Equal(t, int64(0), s.checkpoint().Position.SequenceNumber())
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

	// It is killed. The first process gets its partitions back once the lease has expired.
	second.kill()
	s.awaitShares(map[string]int{"first": 4})
	s.awaitAll()
	first.stop()

	s.requireNoneLostInAnyOrder()
}
