//go:build integration

package eventhubs_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// outcome is what a command has printed, and its exit status.
type outcome struct {
	stdout, stderr string
	status         int
}

// execute runs a command with the hub's connection string. It adds no --endpoints.
func (s *hubTest) execute(stdin string, arguments ...string) outcome {
	s.t.Helper()
	binary := tenurebin.Path(s.t) // The build must not count against the timeout.
	ctx, cancel := context.WithTimeout(s.t.Context(), awaitTimeout)
	defer cancel()
	command := testkit.CommandContext(ctx, binary, arguments...)
	command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.connectionString())
	var stdout, stderr strings.Builder
	command.Stdin, command.Stdout, command.Stderr = strings.NewReader(stdin), &stdout, &stderr
	_ = command.Run() // The exit status has the result.
	return outcome{stdout.String(), stderr.String(), command.ProcessState.ExitCode()}
}

// peek runs "tenure peek", and returns the events as PARTITION:SEQUENCE-NUMBER.
func (s *hubTest) peek(arguments ...string) string {
	s.t.Helper()
	o := s.execute("", append([]string{"peek"}, arguments...)...)
	require.Zero(s.t, o.status, o.stderr)
	var events []string
	for line := range strings.Lines(o.stdout) {
		var event tenurebin.Event
		require.NoError(s.t, json.Unmarshal([]byte(line), &event))
		events = append(events, fmt.Sprintf("%s:%d", event.Partition, event.SequenceNumber))
	}
	return strings.Join(events, " ")
}

// steals returns how many readers Event Hubs has disconnected for another one.
func (s *hubTest) steals() (n int) {
	s.t.Helper()
	for _, partition := range s.hub.Stats() {
		n += partition.Steals
	}
	return n
}

// openReader reads partition 0 without etcd. level may be nil.
func (s *hubTest) openReader(level *int64) {
	s.t.Helper()
	link, err := s.client("unknown", quickRetries).NewPartitionClient("0", &azeventhubs.PartitionClientOptions{
		StartPosition: fromEarliest.Default, OwnerLevel: level,
	})
	require.NoError(s.t, err)
	_, err = link.ReceiveEvents(s.t.Context(), 1, nil)
	require.NoError(s.t, err)
}

// prints waits until the process prints an event of partition 0. It may repeat earlier ones.
func (p *consumeProcess) prints(sequenceNumber int64) {
	p.t.Helper()
	defer time.AfterFunc(awaitTimeout, func() { _ = p.cmd.Process.Kill() }).Stop()
	for {
		event, err := p.next()
		require.NoError(p.t, err, "event %d of partition 0 was not printed", sequenceNumber)
		if event.Partition == "0" && event.SequenceNumber == sequenceNumber {
			return
		}
	}
}

// "tenure peek" prints the selected events of an event hub, without etcd.
func TestPeek_PrintsSelectedHubEvents(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := &hubTest{t: t, hub: hubsim.Start(t, hubsim.Options{Partitions: 3})}
	s.hub.Append("0", 3)
	s.hub.Append("1", 1)
	for flags, want := range map[string]string{
		"":                                "0:0 0:1 0:2 1:0",
		"--last 2":                        "0:1 0:2 1:0",
		"--count 2":                       "0:0 0:1",
		"--partition 1,2":                 "1:0",
		"--from sequence:2":               "0:2",
		"--from offset:0":                 "0:0 0:1 0:2 1:0",
		"--from 2001-01-01T00:00:00Z":     "0:0 0:1 0:2 1:0",
		"--from 2999-01-01T00:00:00Z":     "",
		"--partition 0 --last 2 -f -n 1 ": "0:1",
	} {
		require.Equal(t, want, s.peek(strings.Fields(flags)...), flags)
	}
	s.hub.Append("2", 1000)
	require.Len(t, strings.Fields(s.peek("--partition", "2")), 1000, "more than a link prefetches")
}

// With --from latest, the command prints each new event once, even across a lost connection.
func TestPeek_FollowsHubAcrossReconnect(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := &hubTest{t: t, hub: hubsim.Start(t, hubsim.Options{Partitions: 1, Events: 5})}
	binary := tenurebin.Path(t)
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()
	command := testkit.CommandContext(ctx, binary, "peek", "--from", "latest")
	command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.connectionString())
	command.Stderr = t.Output()
	stdout, err := command.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, command.Start())
	require.Eventually(t, func() bool { return len(s.hub.Receivers()) == 1 }, awaitTimeout, 20*time.Millisecond)
	require.Nil(t, s.hub.Receivers()[0].Epoch)
	p := &consumeProcess{t: t, cmd: command, pipe: bufio.NewReader(stdout)}
	for n := int64(5); n < 8; n++ {
		s.hub.DropConnections()
		s.hub.Append("0", 1)
		event, err := p.next()
		require.NoError(t, err)
		require.Equal(t, n, event.SequenceNumber)
	}
	require.NoError(t, command.Process.Signal(syscall.SIGINT))
	_, err = p.next()
	require.ErrorIs(t, err, io.EOF)
	require.NoError(t, command.Wait())
}

// Commands that inspect a stream do not disturb its consumers. If they would have to steal a link, they report that.
func TestForce_RequiredToStealLinks(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	a := s.join("a", program{})
	s.awaitAll()
	group := record.FoldGroup(s.group())
	const source, unknown = " --source eventhubs", "needs a link that has an owner"
	for line, want := range map[string]struct {
		status int
		words  string
	}{
		"peek":                          {4, "Looking needs a consumer group of its own"},
		"peek --follow":                 {4, "Looking needs a consumer group of its own"},
		"peek --group HUB/support":      {0, `"sequence_number":9`},
		"consume --group GROUP":         {2, "other programs consume"},
		"partition list GROUP" + source: {0, "LAG"},

		"consume --group GROUP --prefix /other":                                         {4, "add --exclusive"},
		"checkpoint reset GROUP 0 --to sequence:3" + source:                             {4, "add --force"},
		"checkpoint reset GROUP 0 --force --dry-run --to sequence:3" + source:           {0, "sequence:3 (unresolved)"},
		"checkpoint reset GROUP 0 --force --dry-run --to 2001-01-01T00:00:00Z" + source: {0, unknown},
		"checkpoint import GROUP - --force --dry-run" + source:                          {0, unknown},
	} {
		arguments := strings.Fields(strings.NewReplacer("GROUP", group.String(), "HUB", s.hub.Hub()).Replace(line))
		o := s.execute(fmt.Sprintf(`{"group":%q,"partition":"0","sequence_number":3}`, group),
			append(arguments, "--endpoints", strings.Join(s.etcd, ","))...)
		require.Zero(t, s.steals(), line)
		require.Equal(t, want.status, o.status, "%s: %s", line, o.stderr)
		require.Contains(t, o.stdout+o.stderr, want.words, line)
	}
	s.hub.Append("0", 5)
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()
}

// --force cannot change the checkpoints of an SDK Processor, so it must not steal its links either.
func TestForce_DoesNotStealProcessorLinks(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	s.startProcessor("processor")
	s.awaitAll()
	_, err := s.command("checkpoint", "reset", record.FoldGroup(s.group()).String(), "0", "--force", "--to", "sequence:3",
		"--source", "eventhubs")
	require.Error(t, err)
	require.Zero(t, s.steals())
}

// "tenure consume" reads alongside a reader that is not registered in etcd, and takes over from a paused process whose
// link is still open. Only --exclusive disconnects other readers.
func TestConsume_StealsLinksOnlyIfExclusive(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 1})
	s.openReader(nil)
	paused := s.startConsume()
	paused.prints(0)
	require.NoError(t, paused.cmd.Process.Signal(syscall.SIGSTOP))
	next := s.startConsume()
	s.hub.Append("0", 1)
	next.prints(1)
	require.Zero(t, s.steals())
	require.Len(t, s.hub.Receivers(), 3)

	next.stop()
	exclusive := s.startConsume("--exclusive")
	s.hub.Append("0", 1)
	exclusive.prints(2)
	require.Len(t, s.hub.Receivers(), 1)
	exclusive.stop()
	paused.stop()
}

// With --share-group, the command takes over from another program that is paused, although its link has an owner level.
func TestConsume_TakesOverInSharedGroup(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 1})
	store, group := openStore(t, s), record.FoldGroup(s.group())
	other := groups.New(s.store().Session())
	presence, err := other.Join(t.Context(), group, groups.Stream,
		groups.MemberRecord{OwnerID: "other", Instance: "1", Leaving: true})
	require.NoError(t, err)
	require.NoError(t, store.AddPartitions(t.Context(), group, []string{"0"}))
	s.openReader(new(int64(1)))
	_, err = s.command("partition", "pause", group.String(), "0")
	require.NoError(t, err)
	p := s.startConsume("--share-group")
	require.Eventually(t, func() bool {
		now, err := store.Read(t.Context(), group)
		return err == nil && len(now.Members) == 2
	}, awaitTimeout, 20*time.Millisecond)
	require.NoError(t, presence.Leave(t.Context())) // as when its lease expires
	_, err = s.command("partition", "resume", group.String(), "0")
	require.NoError(t, err)
	p.prints(0)
	p.stop()
}
