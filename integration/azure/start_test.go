//go:build integration

package azure_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

const startLatest = "--start=latest"

// newOldHub returns a hub whose four partitions have the events 0 to 9.
func newOldHub(t *testing.T) *fixture {
	t.Helper()
	return newFixture(t, hubsim.Options{Partitions: 4, Events: 40, Groups: []string{"billing"}})
}

// noIdentity returns the variables of a machine whose Azure identity does not work.
func noIdentity() []string { return []string{"AZURE_TOKEN_CREDENTIALS=EnvironmentCredential"} }

func TestStartLatest_IdentityStartsTwoHubs(t *testing.T) {
	t.Parallel()
	a := newOldHub(t)
	b := newOldHub(t)
	a.useAzureNames(b)
	a.env = hubsim.ManagedIdentity(t).Env

	g := a.startGateway(startLatest)
	g.requireStart(a, "0", 9)
	g.requireStart(b, "3", 9)

	// An added partition starts at its first event, and the original ones where the group has started.
	a.hub.Grow(5)
	a.hub.Append("4", 7)
	g.requireStart(a, "4", -1)
	a.requireCheckpoints(9, 9, 9, 9, -1)
	require.Empty(t, g.whyUnready())
}

func TestStartLatest_HubWithoutCredentialFailsProbe(t *testing.T) {
	t.Parallel()
	a := newOldHub(t)
	b := newOldHub(t)
	b.prefix = a.prefix

	// The gateway has only the first hub's connection string.
	g := a.startGateway(startLatest)
	g.requireStart(a, "0", 9)
	require.False(t, g.claim(b, "0"))

	// Events arrive before the operator reacts.
	b.hub.Append("", 20)
	g.followAdvice(b)

	// The second hub's group skips nothing since the failed claim.
	b.hub.Grow(5)
	b.hub.Append("", 50)
	g.requireStart(b, "0", 9)
	g.requireStart(b, "4", -1)
}

func TestStartLatest_OnlyNewGroupNeedsIdentity(t *testing.T) {
	t.Parallel()
	imported := newOldHub(t)
	fresh := newOldHub(t)
	imported.useAzureNames(fresh)

	imported.env = hubsim.ManagedIdentity(t).Env
	imported.importFirstPartition()
	connections := imported.front.Connections()

	imported.env = noIdentity()
	g := imported.startGateway(startLatest)
	g.requireStart(imported, "0", 5)
	g.requireStart(imported, "1", -1)
	require.Equal(t, connections, imported.front.Connections())
	require.Empty(t, g.whyUnready())

	require.False(t, g.claim(fresh, "0"))
	require.Contains(t, g.whyUnready(), "--start latest cannot read "+fresh.front.AzureName)
}

func TestStartLatest_OneGatewayStartsAllPartitions(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)

	// A gateway without a credential cannot start the group.
	withCredential := f.env
	f.env = noIdentity()
	bad := f.startGateway(startLatest)
	require.False(t, bad.claim(f, "1"))
	require.NotEmpty(t, bad.whyUnready())

	// Another gateway starts it with its first claim.
	f.env = withCredential
	f.startGateway(startLatest).requireStart(f, "0", 9)
	f.await("the gateway is ready", func() bool { return bad.whyUnready() == "" })

	// Partitions that are claimed later neither skip nor replay events, with or without the flag.
	f.hub.Append("", 20)
	bad.requireStart(f, "1", 9)
	f.startGateway().requireStart(f, "2", 9)
}

// The owner has started at a position that etcd does not know, and may not have handled the events since.
func TestStartLatest_IsTooLateOnceClientReads(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)

	require.True(t, f.startGateway("--start=program").claim(f, "0"))
	f.startGateway(startLatest).requireStart(f, "0", -1)
}

func TestGateway_IdentityFindsRecreatedHub(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.useIdentity(hubsim.ManagedIdentity(t))
	f.startIfNew("latest").lines()

	f.hub.Recreate(4)
	f.hub.Append("0", 30)

	// The hub does not respond in time, so a reader starts at the deleted hub's checkpoint, and stores its own.
	f.network.Cut()
	g := f.startGateway()
	g.requireStart(f, "0", 9)

	require.NoError(t, g.checkpoint(f, "0", 12))

	// Once the hub has responded, the next reader starts at its first event nevertheless.
	f.network.Heal(faultproxy.DeliverHeld)
	f.await("the gateway lists the new hub's start", func() bool { return g.start(f, "0") == -1 })
	require.ErrorContains(t, g.checkpoint(f, "0", 13), "ConditionNotMet")
}

// Go and Python count the partitions only once. They read an added one because it is listed as theirs.
func TestGateway_IdentityFindsAddedPartition(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.useIdentity(hubsim.ManagedIdentity(t))
	g := f.startGateway("--start=earliest")
	g.requireStart(f, "0", -1)

	f.hub.Grow(5)
	f.await("the gateway offers the added partition", func() bool { return g.listsAsOwn(f, "4") })
	g.requireStart(f, "4", -1)
}

func TestGateway_WithoutIdentityLeavesHubAlone(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.useIdentity(hubsim.Identity{Env: noIdentity()})

	g := f.startGateway("--start=earliest", "--log-level=debug")
	g.requireStart(f, "0", -1)
	f.await("it has looked for an identity", func() bool {
		return strings.Contains(g.stderr.String(), "cannot be read with an Azure identity")
	})

	require.Zero(t, f.front.Connections())
	require.NotContains(t, g.stderr.String(), "will retry")
	require.Empty(t, g.whyUnready())
}

// The hub reports its partitions, but not their last events. With a list, --if-new would succeed without any effect.
func TestStartLatest_GroupWithoutPositionStaysNew(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	g := f.startGateway(startLatest)

	f.hub.HoldPartitionQueries()
	require.False(t, g.claim(f, "0"))

	f.hub.Heal()
	f.startIfNew("latest").requireExit(0, "was new")
}

func TestStartLatest_RefusesPartitionThatHubLacks(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	g := f.startGateway(startLatest)

	// It does so both before and after the group has started.
	require.False(t, g.claim(f, "77"))
	g.requireStart(f, "0", 9)
	require.False(t, g.claim(f, "77"))

	require.Empty(t, g.whyUnready())
}

func TestStartLatest_SendsNoTokenOutsideAzure(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	identity := hubsim.ManagedIdentity(t)
	f.env = identity.Env

	g := f.startGateway(startLatest)
	require.False(t, g.claim(f, "0"))

	require.Zero(t, identity.Requests())
	require.Zero(t, f.front.Connections())
	f.await("the log has the remedy", func() bool {
		return strings.Contains(g.stderr.String(), "needs EVENTHUB_CONNECTION_STRING")
	})
}

func TestStartLatest_SendsTokenToListedHost(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.useIdentity(hubsim.ManagedIdentity(t))

	f.startGateway(startLatest).requireStart(f, "0", 9)
}

func TestReset_ReachesPartitionsThatImportLacks(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.importFirstPartition()

	// The guide sets partitions 1 and 3 to a time before all events.
	f.run(f.printedCommand("migration.md", "tenure checkpoint reset $GROUP")...)
	f.startReset(f.group+" 4 --to latest").requireExit(exitUsage, `there is no partition "4"`)
	f.startIfNew("latest").requireExit(0, "is not new, and 3 partitions have a checkpoint")
	f.requireCheckpoints(5, -1, -1)

	f.startReset(f.group+" --all --to 2999-01-01T00:00:00Z").requireExit(0, "has the same effect as latest")
	f.requireCheckpoints(9, 9, 9, 9)
}

// A deployment that lacks --if-new must fail at its first run, because its second would skip events.
func TestReset_CreatesNoGroup(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.startReset(f.group+" --all --to latest").requireExit(exitUsage, "--if-new")

	// A control does not start a group.
	f.run("group", "stuck-after", f.group, "2h")
	f.startReset(f.group+" --all --to latest").requireExit(exitUsage, "--if-new")
	f.startReset("orders/billing --all --to latest").requireExit(exitUsage, "--if-new")

	f.startIfNew("latest").requireExit(0, "was new: 4 checkpoints set")
}

func TestResetIfNew_RerunSkipsNothing(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.useIdentity(hubsim.ManagedIdentity(t))

	deploy := f.printedCommand("migration.md", "tenure checkpoint reset example.servicebus.windows.net/orders/rehearsal")
	f.run(deploy...)
	connections := f.front.Connections()

	// The hub grows and gets a backlog while no client runs.
	f.hub.Grow(5)
	f.hub.Append("", 50)
	f.start(deploy...).requireExit(0, "nothing was changed: "+f.group+" is not new, and 4 partitions have a checkpoint")
	require.Equal(t, connections, f.front.Connections())

	// The next deployment meets a running fleet.
	g := f.startGateway(startLatest)
	g.requireStart(f, "0", 9)
	g.requireStart(f, "4", -1)
	f.run(deploy...)

	f.requireCheckpoints(9, 9, 9, 9, -1)
}

func TestResetIfNew_FirstMemberReadsAddedPartition(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.startIfNew("latest").lines()

	f.hub.Grow(5)
	f.hub.Append("", 10)
	require.Len(t, f.run("consume", "--group", f.group, "--from", "latest", "--exit-at-end"), 10)
}

func TestResetIfNew_StartsAtTime(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)

	// Another application reads $Default, in which other commands look positions up.
	f.join(program{group: "$Default"}).awaitHandled(40)

	deploy := f.printedCommand("blob-gateway.md", "tenure checkpoint reset example")
	deploy[len(deploy)-1] = time.Now().Format(time.RFC3339Nano)

	f.hub.Append("", 20)
	f.run(deploy...)
	f.requireCheckpoints(9, 9, 9, 9)

	// If etcd loses the group, a fixed time skips nothing.
	f.run("group", "delete", f.group)
	f.hub.Append("", 20)
	f.run(deploy...)
	require.Len(t, f.consumeToEnd(), 40)
}

func TestResetIfNew_EmptyAndExpiredPartitionsCanBeClaimed(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{})
	f.hub.Append("1", 5)
	f.hub.Expire("1", 5)
	f.startIfNew("latest").lines()

	g := f.startGateway()
	g.requireStart(f, "0", -1)
	g.requireStart(f, "1", 4)
}

func TestResetIfNew_MistakesAndDryRunCreateNothing(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	const flags = " --all --if-new --to latest"

	f.startReset(f.group+"g"+flags).requireExit(exitHub, `no consumer group "billingg"`)
	f.startReset(f.front.Host+"/order/billing"+flags).requireExit(exitHub, `no event hub "order"`)
	f.startReset("x"+f.group+flags).requireExit(exitUsage, "the connection string is for")
	f.startReset("orders/billing"+flags).requireExit(exitUsage, "full name")
	f.startReset(f.group+" 0 --if-new --to latest").requireExit(exitUsage, "needs --all")
	f.startIfNew("latest --force").requireExit(exitUsage, "cannot be combined")
	f.startIfNew(time.Now().Add(time.Hour).Format(time.RFC3339)).requireExit(exitUsage, "is in the future")
	f.startIfNew("sequence:99").requireExit(exitUsage, "beyond the end")
	require.Len(t, f.startIfNew("latest --dry-run").lines(), 1+4)

	stored, err := etcdtest.NewClient(t, etcdtest.Shared()).Get(t.Context(), f.prefix+"/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, stored.Kvs)
}

func TestResetIfNew_RefusesWhileOldFleetReads(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)
	f.join(program{}).awaitHandled(40)

	// The old fleet has its checkpoints elsewhere.
	f.prefix += "-new"
	f.startIfNew("latest").requireExit(exitHub, "stop that program first")
}

// The client has started at its own position, and would continue from there.
func TestResetIfNew_RefusesWhileClientOwnsPartition(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)

	require.True(t, f.startGateway("--start=program").claim(f, "2"))
	f.startIfNew("latest").requireExit(exitFailure, `partition is owned: "2"`)
	f.requireCheckpoints()
}

func TestResetIfNew_SlowRunKeepsFasterOnesStart(t *testing.T) {
	t.Parallel()
	f := newOldHub(t)

	// The slow run has found the group new, and waits for the hub.
	f.network.Silence()
	slow := f.startIfNew("latest")
	f.await("the slow run connects", func() bool { return f.front.Connections() > 0 })

	// A fleet starts the group meanwhile, on only one partition.
	f.env = nil
	f.startGateway("--start=earliest").requireStart(f, "2", -1)

	f.network.Heal(faultproxy.DeliverHeld)
	slow.requireExit(0, "is not new, and 1 partition has a checkpoint")
	f.requireCheckpoints(-1)
}

// Each pod of a deployment runs the command.
func TestResetIfNew_ConcurrentRunsAllSucceed(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 200, Events: 2000})

	runs := make([]*process, 6)
	for i := range runs {
		runs[i] = f.startIfNew("latest")
	}

	var logs strings.Builder
	for _, run := range runs {
		require.Empty(t, run.lines())
		logs.WriteString(run.stderr.String())
	}

	require.Equal(t, 1, strings.Count(logs.String(), "200 checkpoints set"))
	require.Equal(t, 5, strings.Count(logs.String(), "200 partitions have a checkpoint"))
	f.requireCheckpoints(slices.Repeat([]int64{9}, 200)...)
}

func TestResetIfNew_MoreRunsThanLinksAllSucceed(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 2})

	// The first partition is empty, so each run keeps its link for seconds. The hub allows five.
	runs := make([]*process, 8)
	for i := range runs {
		runs[i] = f.startIfNew("latest")
	}

	for _, run := range runs {
		require.Empty(t, run.lines())
	}

	f.requireCheckpoints(-1, -1)
}

func TestResetIfNew_RunsBeyondQueryQuotaAllSucceed(t *testing.T) {
	t.Parallel()
	const partitions = 100
	f := newFixture(t, hubsim.Options{Partitions: partitions, Events: 10 * partitions})
	f.hub.EnforceQuotas(5000, 50)

	// The first queries are held, so that a busy machine does not spread the runs out.
	f.hub.HoldPartitionQueries()
	runs := make([]*process, 4)
	for i := range runs {
		runs[i] = f.startIfNew("latest")
	}

	f.await("all runs have sent a query", func() bool { return f.hub.Requests().Held >= len(runs) })
	f.hub.Heal()

	for _, run := range runs {
		require.Empty(t, run.lines())
	}

	require.Positive(t, f.hub.Requests().Refused)
	f.requireCheckpoints(slices.Repeat([]int64{9}, partitions)...)
}
