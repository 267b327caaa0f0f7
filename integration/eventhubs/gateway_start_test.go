//go:build integration

package eventhubs_test

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
)

// startingGateway is a "tenure serve --start", whose program is the test.
type startingGateway struct {
	test    *hubTest
	process *exec.Cmd
	store   *checkpoints.BlobStore
	log     *testkit.Output
}

func (s *hubTest) gatewayStartingAt(start string) *startingGateway {
	s.t.Helper()
	process := testkit.CommandContext(s.t.Context(), tenurebin.Path(s.t), "serve",
		"--endpoints", strings.Join(s.etcd, ","),
		"--ttl", "60s", "--start", start, "--", "sh", "-c", "echo $AZURE_STORAGE_CONNECTION_STRING; exec sleep 600")
	process.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.connectionString())
	log := new(testkit.Output)
	process.Stderr = io.MultiWriter(s.t.Output(), log)
	stdout, err := process.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, process.Start())
	s.t.Cleanup(func() { _ = process.Wait() }) // The test's context has killed it.

	storage, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(s.t, err)
	blobs, err := container.NewClientFromConnectionString(strings.TrimSpace(storage), "checkpoints", nil)
	require.NoError(s.t, err)
	store, err := checkpoints.NewBlobStore(blobs, nil)
	require.NoError(s.t, err)

	return &startingGateway{test: s, process: process, store: store, log: log}
}

// claim claims a partition, and returns the sequence number after which a Processor would start.
func (g *startingGateway) claim(partition string) int64 {
	t := g.test.t
	t.Helper()
	group := g.test.group()
	won, err := g.store.ClaimOwnership(t.Context(), []azeventhubs.Ownership{{
		FullyQualifiedNamespace: group.Namespace, EventHubName: group.Stream, ConsumerGroup: group.Name,
		PartitionID: partition, OwnerID: strconv.Itoa(g.process.Process.Pid),
	}}, nil)
	require.NoError(t, err)
	require.Len(t, won, 1)

	stored, err := g.store.ListCheckpoints(t.Context(), group.Namespace, group.Stream, group.Name, nil)
	require.NoError(t, err)
	for _, c := range stored {
		if c.PartitionID == partition {
			return *c.SequenceNumber
		}
	}

	require.FailNow(t, "partition "+partition+" has no checkpoint")
	return 0
}

func (g *startingGateway) stop() {
	g.test.t.Helper()
	require.NoError(g.test.t, g.process.Process.Signal(syscall.SIGTERM))
	require.NoError(g.test.t, g.process.Wait())
}

// Gateways claim the partitions of a new group one at a time. Meanwhile the first one crashes, and the hub grows.
func TestStartLatest_AppliesOnlyToFirstPartitions(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 3})
	for _, partition := range []string{"0", "1", "2"} {
		s.hub.Append(partition, 10)
	}

	a := s.gatewayStartingAt("latest")
	require.EqualValues(t, 9, a.claim("0"))
	require.NoError(t, a.process.Process.Kill())

	b := s.gatewayStartingAt("latest")
	require.EqualValues(t, 9, b.claim("1"))

	s.hub.Grow(5)
	s.hub.Append("3", 10)
	s.hub.Append("4", 10)
	require.EqualValues(t, -1, b.claim("3"))
	b.stop()

	// This gateway has never seen the hub with three partitions. No client has claimed partition 2 before its new events.
	s.hub.Append("2", 10)
	c := s.gatewayStartingAt("latest")
	require.EqualValues(t, -1, c.claim("4"))
	require.EqualValues(t, 9, c.claim("2"))
	c.stop()

	// The group's list lacks the added partitions, but the commands must not take them for removed ones.
	listed, err := testkit.CommandContext(t.Context(), tenurebin.Path(t), "partition", "list", s.group().String(),
		"--endpoints", strings.Join(s.etcd, ",")).CombinedOutput()
	require.NoError(t, err, "%s", listed)
	require.Regexp(t, `(?m)^4 .*unowned`, string(listed))
}

// The group has checkpoints from before the flag was given, as after an import. Nothing records its first partitions.
func TestStartLatest_DoesNotApplyToGroupWithCheckpoints(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	earlier := s.gatewayStartingAt("earliest")
	earlier.claim("0")
	earlier.stop()

	s.hub.Grow(2)
	s.hub.Append("1", 10)
	require.EqualValues(t, -1, s.gatewayStartingAt("latest").claim("1"))
}

// A wrong prefix or a forgotten import looks like a new group. Only the warning shows that events were passed over.
func TestStartLatest_WarnsOnceIfItPassesOverEvents(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 3, Events: 30})

	first := s.gatewayStartingAt("latest")
	first.claim("0")
	first.claim("1")
	first.stop()
	require.Equal(t, 1, strings.Count(first.log.String(), passesOverEvents))

	// The group has started, so the next gateway passes over nothing.
	second := s.gatewayStartingAt("latest")
	second.claim("2")
	second.stop()
	require.NotContains(t, second.log.String(), passesOverEvents)
}

func TestStartLatest_DoesNotWarnIfHubIsEmpty(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})

	gateway := s.gatewayStartingAt("latest")
	require.EqualValues(t, -1, gateway.claim("0"))
	gateway.stop()
	require.NotContains(t, gateway.log.String(), passesOverEvents)
}
