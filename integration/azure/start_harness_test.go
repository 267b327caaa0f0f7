//go:build integration

package azure_test

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The exit statuses of the command.
const (
	exitFailure = 1
	exitUsage   = 2
	exitHub     = 4
)

// startReset starts "tenure checkpoint reset" with the hub as its source.
func (f *fixture) startReset(arguments string) *process {
	f.t.Helper()
	return f.start(strings.Fields("checkpoint reset --source eventhubs " + arguments)...)
}

func (f *fixture) startIfNew(to string) *process {
	f.t.Helper()
	return f.startReset(f.group + " --all --if-new --to " + to)
}

// importFirstPartition gives the group a checkpoint at event 5 of partition 0, and no other.
func (f *fixture) importFirstPartition() {
	f.t.Helper()

	file := filepath.Join(f.t.TempDir(), "checkpoints")
	line := `{"group": "` + f.group + `", "partition": "0", "sequence_number": 5}`
	require.NoError(f.t, os.WriteFile(file, []byte(line), 0o600))

	f.run("checkpoint", "import", f.group, file, "--source", "eventhubs")
}

// requireCheckpoints compares the sequence numbers of the group's checkpoints, in the order of their partitions.
func (f *fixture) requireCheckpoints(want ...int64) {
	f.t.Helper()

	var got []int64
	for _, line := range f.run("checkpoint", "export", f.group) {
		var c struct {
			SequenceNumber *int64 `json:"sequence_number"` // nil for a partition that is only listed
		}

		require.NoError(f.t, json.Unmarshal([]byte(line), &c))
		if c.SequenceNumber != nil {
			got = append(got, *c.SequenceNumber)
		}
	}

	require.Equal(f.t, want, got)
}

// printedCommand returns the arguments of the command on a page of the documentation that begins with a text. The
// fixture's group replaces the page's.
func (f *fixture) printedCommand(page, begin string) []string {
	f.t.Helper()

	text, err := os.ReadFile(filepath.Join("..", "..", "docs", page))
	require.NoError(f.t, err)

	_, rest, found := strings.Cut(strings.ReplaceAll(string(text), "\\\n", ""), begin)
	require.True(f.t, found, "%s lacks %q", page, begin)
	rest, _, _ = strings.Cut(rest, "\n")

	// The words are tenure, a noun, a verb and the group.
	words := strings.Fields(begin + rest)
	words[3] = f.group

	return words[1:]
}

// gateway is a "tenure serve" whose client is the test, with the blob store of the SDK.
type gateway struct {
	*process

	store  *checkpoints.BlobStore
	probes string // the address, which also serves as the owner ID
}

func (f *fixture) startGateway(flags ...string) *gateway {
	f.t.Helper()

	g := &gateway{probes: etcdtest.FreeAddress(f.t)}
	g.process = f.start(slices.Concat([]string{"serve", "--ttl", "60s", "--metrics-addr", g.probes}, flags,
		[]string{"--", "/bin/sh", "-c", "echo $AZURE_STORAGE_CONNECTION_STRING; exec sleep 600 >&- 2>&-"})...)

	f.await("the gateway's program runs", func() bool {
		require.False(f.t, g.stderr.HasEnded(), g.stderr.String())
		return strings.HasSuffix(g.stdout.String(), "\n")
	})

	blobs, err := container.NewClientFromConnectionString(strings.TrimSpace(g.stdout.String()), "checkpoints", nil)
	require.NoError(f.t, err)

	g.store, err = checkpoints.NewBlobStore(blobs, nil)
	require.NoError(f.t, err)

	return g
}

// claim reports whether the client gets a partition of a fixture's group.
func (g *gateway) claim(f *fixture, partition string) bool {
	g.t.Helper()
	group := f.parsedGroup()

	claim := azeventhubs.Ownership{
		FullyQualifiedNamespace: group.Namespace, EventHubName: group.Stream, ConsumerGroup: group.Name,
		PartitionID: partition, OwnerID: g.probes,
	}

	listed, err := g.store.ListOwnership(g.t.Context(), group.Namespace, group.Stream, group.Name, nil)
	require.NoError(g.t, err)

	for _, o := range listed {
		if o.PartitionID == partition {
			claim.ETag = o.ETag
		}
	}

	won, err := g.store.ClaimOwnership(g.t.Context(), []azeventhubs.Ownership{claim}, nil)
	require.NoError(g.t, err)

	return len(won) == 1
}

// listsAsOwn reports whether a partition is listed under the client's owner ID.
func (g *gateway) listsAsOwn(f *fixture, partition string) bool {
	g.t.Helper()

	group := f.parsedGroup()
	listed, err := g.store.ListOwnership(g.t.Context(), group.Namespace, group.Stream, group.Name, nil)
	require.NoError(g.t, err)

	return slices.ContainsFunc(listed, func(o azeventhubs.Ownership) bool {
		return o.PartitionID == partition && o.OwnerID == g.probes
	})
}

// requireStart claims a partition, and compares the sequence number after which a Processor would start.
func (g *gateway) requireStart(f *fixture, partition string, want int64) {
	g.t.Helper()
	require.True(g.t, g.claim(f, partition), &g.stderr)
	require.Equal(g.t, want, g.start(f, partition), "partition %s", partition)
}

// start returns the sequence number of a partition's checkpoint, as the gateway lists it.
func (g *gateway) start(f *fixture, partition string) int64 {
	g.t.Helper()

	group := f.parsedGroup()
	stored, err := g.store.ListCheckpoints(g.t.Context(), group.Namespace, group.Stream, group.Name, nil)
	require.NoError(g.t, err)

	i := slices.IndexFunc(stored, func(c azeventhubs.Checkpoint) bool { return c.PartitionID == partition })
	require.NotEqual(g.t, -1, i, "partition %s has no checkpoint", partition)

	return *stored[i].SequenceNumber
}

// checkpoint writes the checkpoint of event n.
func (g *gateway) checkpoint(f *fixture, partition string, n int64) error {
	group := f.parsedGroup()

	return g.store.SetCheckpoint(g.t.Context(), azeventhubs.Checkpoint{
		FullyQualifiedNamespace: group.Namespace, EventHubName: group.Stream, ConsumerGroup: group.Name,
		PartitionID: partition, SequenceNumber: &n, Offset: new(strconv.FormatInt(100*n, 10)),
	}, nil)
}

// whyUnready returns the response of /readyz, or "" if the gateway is ready.
func (g *gateway) whyUnready() string {
	g.t.Helper()

	request, err := http.NewRequestWithContext(g.t.Context(), http.MethodGet, "http://"+g.probes+"/readyz", nil)
	require.NoError(g.t, err)

	response, err := http.DefaultClient.Do(request)
	require.NoError(g.t, err)

	body, err := io.ReadAll(response.Body)
	require.NoError(g.t, errors.Join(err, response.Body.Close()))

	if response.StatusCode == http.StatusOK {
		return ""
	}

	return string(body)
}

// followAdvice runs the command that /readyz names with a fixture's credentials, and waits until the gateway is ready.
func (g *gateway) followAdvice(f *fixture) {
	g.t.Helper()

	_, command, found := strings.Cut(g.whyUnready(), ": tenure ")
	require.True(g.t, found, g.whyUnready())

	file := filepath.Join(g.t.TempDir(), "hub")
	require.NoError(g.t, os.WriteFile(file, []byte(f.front.ConnectionString()), 0o600))

	f.run(append(strings.Fields(command), "--connection-string-file", file)...)
	f.await("the gateway is ready", func() bool { return g.whyUnready() == "" })
}

func (f *fixture) parsedGroup() tenure.Group {
	f.t.Helper()

	group, err := tenure.ParseGroup(f.group)
	require.NoError(f.t, err)

	return group
}
