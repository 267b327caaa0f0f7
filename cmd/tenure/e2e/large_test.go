package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// This file tests commands in groups of which they read only a part, or which they change in several transactions.

// putMany writes the same record for the names that a format gives to the numbers below n.
func (s *seen) putMany(keyFormat string, n int, value string) {
	s.t.Helper()

	var puts []clientv3.Op
	for i := range n {
		puts = append(puts, clientv3.OpPut(fmt.Sprintf(keyFormat, i), value))
	}

	for some := range slices.Chunk(puts, txn.DefaultMaxOps) {
		_, err := s.client.Txn(s.t.Context()).Then(some...).Commit()
		require.NoError(s.t, err)
	}
}

// count returns the number of keys with a prefix.
func (s *seen) count(prefix string) int {
	s.t.Helper()

	found, err := s.client.Get(s.t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(s.t, err)

	return int(found.Count)
}

// makeLarge makes orders/billing a large group, with keys that change nothing in the output of commands.
func (s *seen) makeLarge() {
	s.t.Helper()
	s.putMany(billingKeys+"zz-unknown-kind/%d", admin.LargeGroup, "")
}

// runWith runs a command line as on a terminal, and calls noted with each write to standard error. noted can stop the
// command.
func (s *seen) runWith(line string, noted func(text string, interrupt func())) (result, error) {
	ctx, interrupt := context.WithCancel(s.t.Context())
	defer interrupt()

	var stdout, stderr testkit.Output

	root := rootcmd.New(&cli.App{
		Stdout: &stdout,
		Stderr: writerFunc(func(text []byte) (int, error) {
			noted(string(text), interrupt)
			return stderr.Write(text)
		}),
		IsAttended: true,
		Lookup:     func(string) (string, bool) { return "", false },
	})

	root.SetArgs(append(strings.Fields(line), "--endpoints", s.endpoints))
	err := root.ExecuteContext(ctx)

	return result{stdout: stdout.String(), stderr: stderr.String()}, err
}

// interruptAt runs a command line, and stops it as a signal would when it prints a text to standard error.
func (s *seen) interruptAt(line, text string) result {
	s.t.Helper()

	r, err := s.runWith(line, func(noted string, interrupt func()) {
		if strings.Contains(noted, text) {
			interrupt()
		}
	})
	require.ErrorIs(s.t, err, cli.ErrStopped, r.stderr)

	return r
}

func TestPartitionPause_NamesItsPausesIfInterrupted(t *testing.T) {
	t.Parallel()
	s := see(t)

	const keys = "/tenure/v1/local/tenants/sync/"
	s.putMany(keys+"checkpoint/%d", 300, `{"sequence_number":1}`)

	// The operator presses Ctrl-C after the first transaction.
	stopped := s.interruptAt("partition pause tenants/sync --all", "120 of 300 partitions paused")
	require.Contains(t, stopped.stderr, "stopped with 120 of 300 partitions paused: 0 1 2 3 4 5 6 7 and 112 more.")
	require.Equal(t, 120, strings.Count(stopped.stdout, "was asked to pause\n"))
	require.Equal(t, 120, s.count(keys+"control/pause/"))

	// A second run sets the others.
	s.succeed("partition pause tenants/sync --all")
	require.Equal(t, 300, s.count(keys+"control/pause/"))

	// The same goes for lifting them.
	stopped = s.interruptAt("partition resume tenants/sync --all", "120 of 300 partitions resumed")
	require.Equal(t, 120, strings.Count(stopped.stdout, "is no longer paused"))

	s.succeed("partition resume tenants/sync --all")
	require.Zero(t, s.count(keys+"control/pause/"))
}

func TestPartitionPause_SaysThatPauseStaysIfWaitIsInterrupted(t *testing.T) {
	t.Parallel()

	stopped := see(t).interruptAt("partition pause orders/billing 1", "waiting for 1 partition")
	require.Contains(t, stopped.stderr, "The pause was requested in full, and was not undone.")
}

// In a group of this size, the command keeps its mirror while it waits, and rests between its looks.
func TestPartitionPause_WaitsInGroupWithManyPartitions(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%d", 1000, `{"sequence_number":1}`)

	// The owner releases the partition only once the command waits.
	r, err := s.runWith("partition pause orders/billing 1", func(noted string, _ func()) {
		if strings.Contains(noted, "waiting for 1 partition") {
			s.put(billingKeys+"assignment/pod-2", `{"partitions":["0","2"]}`)

			_, err := s.client.Delete(t.Context(), billingKeys+"ownership/1")
			require.NoError(t, err)
		}
	})

	require.NoError(t, err)
	require.Equal(t, "partition 1 is paused\n", r.stdout)
}

func TestCheckpointReset_CountsItsChangesIfInterrupted(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany("/tenure/v1/local/tenants/sync/checkpoint/%d", 100, `{"sequence_number":1}`)

	const reset = "checkpoint reset tenants/sync --all --to sequence:5"

	stopped := s.interruptAt(reset, "64 of 100 checkpoints changed")
	require.Contains(t, stopped.stderr, "stopped with 64 of 100 checkpoints changed: 0 1 2")

	s.succeed(reset).require(t, exitOK, "36 checkpoints set, 0 deleted, 64 unchanged")
}

// The group has an owner that is no member, a member that is away, loads, and corrupt, failing and unowned partitions.
func TestNamedReads_AnswerAsInSmallGroup(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	s := see(t)

	lines := []string{
		"partition pin orders/billing 4 --to pod-3",
		"partition pin orders/billing 4 --to pod-99",
		"partition release orders/billing 10",
		"partition pause orders/billing 12",
		"event list orders/billing",
		"event skip orders/billing 1 20",
	}

	for _, id := range []string{"0", "1", "2", "3", "4", "5", "10", "11", "12"} {
		lines = append(lines,
			"partition show orders/billing "+id,
			"checkpoint delete orders/billing --dry-run "+id,
			"checkpoint reset orders/billing --to sequence:3 --force --dry-run "+id)
	}

	// The first run of each line makes all the changes that it can.
	answers := func() (all []result) {
		for _, line := range lines {
			all = append(all, s.operate(line))
		}

		return all
	}

	answers()
	small := answers()

	s.makeLarge()

	for i, large := range answers() {
		require.Equal(t, small[i].status, large.status, lines[i])
		require.Equal(t, small[i].stderr, large.stderr, lines[i])

		// The age of the pin grows.
		if !strings.HasSuffix(lines[i], "show orders/billing 4") {
			require.Equal(t, small[i].stdout, large.stdout, lines[i])
		}
	}
}

// A record of a later format shows whether a command has read it.
func TestNamedReads_SkipOtherPartitions(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.makeLarge()
	s.put(billingKeys+"checkpoint/3", `{"format":99}`)

	s.succeed("partition pause orders/billing 2 --timeout 0")
	s.succeed("partition resume orders/billing 2")
	s.succeed("checkpoint delete orders/billing 1 --force")
	require.Empty(t, s.stored(billingKeys+"checkpoint/1"))

	// The guard still covers what the command would change, and commands on the whole group.
	require.NotZero(t, s.operate("checkpoint delete orders/billing 3").status)
	require.NotZero(t, s.operate("checkpoint delete orders/billing --all --force").status)
	require.NotEmpty(t, s.stored(billingKeys+"checkpoint/3"))
}

func TestPartitionShow_FindsQuietPartitionInLargeGroup(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.makeLarge()

	// Partition 2 has no checkpoint, while the owner of partition 1 has written some for minutes.
	for _, age := range []time.Duration{3 * time.Minute, 2 * time.Minute, 0} {
		s.put(billingKeys+"checkpoint/1", `{"sequence_number":8,"owner_id":"pod-2","last_modified_time":"`+ago(age)+`"}`)
	}

	require.Contains(t, s.succeed("partition show orders/billing 2").stdout, "is quiet")

	// Now an operator has written all of the latest checkpoints.
	s.putMany(billingKeys+"checkpoint/t%d", 20, `{"sequence_number":1,"owner_id":"ann@laptop"}`)
	require.Contains(t, s.succeed("partition show orders/billing 2").stdout, "is quiet")
}

func TestCompletion_InLargeGroup(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.makeLarge()

	offered := func(words ...string) []string {
		lines := strings.Fields(completeInTime(t, slices.Insert(words, 1, "--endpoints", s.endpoints)).stdout)
		return lines[:len(lines)-1]
	}

	require.Equal(t, []string{"1", "10", "11"}, offered("partition", "show", "orders/billing", "1"))
	require.Equal(t, []string{"local/orders/billing", "ns.servicebus.windows.net/orders/$default"}, offered("top", ""))
}

// departedPages is a number of checkpoints that needs two pages.
const departedPages = session.PageSize + 50

func TestCheckpointDelete_RemovedWorksPageByPage(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%05d", departedPages, `{"sequence_number":1}`)

	// The last page has a record of a later format, so nothing is deleted.
	s.put(billingKeys+"checkpoint/z", `{"format":99}`)
	require.NotZero(t, s.operate("checkpoint delete orders/billing --removed").status)
	require.Equal(t, departedPages, s.count(billingKeys+"checkpoint/t"))

	// That page also has partitions whose checkpoints are still needed.
	s.put(billingKeys+"checkpoint/z", `{"sequence_number":1}`)
	s.put(billingKeys+"control/abandoned", `{"partitions":["z"],"counted":0}`)
	s.put(billingKeys+"control/pause/t10047", `{}`)
	s.put(billingKeys+"control/pin/t10048", `{"owner_id":"pod-2"}`)
	s.put(billingKeys+"ownership/t10049", `{"owner_id":"pod-2"}`)

	// A dry run prints one table.
	planned := s.succeed("checkpoint delete orders/billing --removed --dry-run").stdout
	require.Equal(t, 1, strings.Count(planned, "PARTITION"))
	require.Equal(t, 1+10047, strings.Count(planned, "\n"))

	// While the first page is being deleted, another is paused.
	r, err := s.runWith("checkpoint delete orders/billing --removed", func(noted string, _ func()) {
		if strings.HasPrefix(noted, "62 of 10047 checkpoints deleted") {
			s.put(billingKeys+"control/pause/t10046", `{}`)
		}
	})

	require.NoError(t, err)
	r.require(t, exitOK, "spares the abandoned partitions: z.", "10046 deleted")
	require.Equal(t, 4, s.count(billingKeys+"checkpoint/t"))
	require.Equal(t, 10046, strings.Count(r.stdout, "\n"))

	// The output of all pages is one undo.
	s.succeed("checkpoint import orders/billing " + fileWith(t, r.stdout))
	require.Equal(t, departedPages, s.count(billingKeys+"checkpoint/t"))
}

// The command does not follow checkpoints, so its mirror of this group is empty.
func TestCheckpointDelete_RemovedKeepsToGroupWithOnlyCheckpoints(t *testing.T) {
	t.Parallel()
	s := see(t)

	const hub = "/tenure/v1/ns.servicebus.windows.net/tenants/sync/"
	s.put("/tenure/v1/local/tenants/sync/checkpoint/0", `{"sequence_number":1}`)
	s.put(hub+"checkpoint/departed", `{"sequence_number":1}`)
	s.put(hub+"control/partitions", `{"partitions":["0"]}`)

	s.succeed("checkpoint delete tenants/sync --removed").require(t, exitOK, "0 deleted")
	require.NotEmpty(t, s.stored(hub+"checkpoint/departed"))
}

func TestCheckpointImport_RefusesTooManyLines(t *testing.T) {
	t.Parallel()

	// The command reads the file before it connects.
	file := fileWith(t, strings.Repeat("0\n", transfer.DefaultLimits().Lines+1))
	command(t, nil, "checkpoint", "import", "a/b", file).require(t, exitUsage, "2,000,000 lines", "--any-size")
	command(t, nil, "checkpoint", "import", "a/b", file, "--any-size").require(t, exitUsage, "line 1: not a checkpoint")
}

func TestProgress_NeedsTerminal(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%03d", 300, `{"sequence_number":1}`)
	s.putMany("/tenure/v1/local/tenants/sync/checkpoint/%d", 300, `{"sequence_number":1}`)

	require.NotContains(t, s.succeed("checkpoint delete orders/billing --removed").stderr, "of 300")
	require.NotContains(t, s.succeed("partition pause tenants/sync --all").stderr, "of 300")
}

func TestEventList_WarnsOfReadOnlyUserInLargeGroup(t *testing.T) {
	t.Parallel()
	s := see(t)

	const keys = "/tenure/v1/local/tenants/sync/"
	s.put(keys+"control/partitions", `{"partitions":["0"]}`)
	s.putMany(keys+"zz-unknown-kind/%d", admin.LargeGroup, "")

	etcdtest.EnableAuth(t, s.client, password, etcdtest.Grant{
		User: "reader", Prefix: "/tenure/v1/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})

	command(t, map[string]string{"TENURE_PASSWORD": password},
		"event", "list", "tenants/sync", "--endpoints", s.endpoints, "--user", "reader").
		require(t, exitOK, "a group has no members, and this etcd user may only read")
}

// A record of a later format shows whether the command has read it.
func TestPartitionRemove_AbandonedSkipsCheckpoints(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"checkpoint/departed", `{"format":99}`)
	s.put(billingKeys+"control/abandoned", `{"partitions":["z"],"counted":1}`)

	require.Contains(t, s.succeed("partition remove orders/billing --abandoned").stdout, "removed 1 abandoned partition")
}
