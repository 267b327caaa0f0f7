package compare_test

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/goleak"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/lease"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(memberEnv); spec != "" {
		fmt.Fprintln(os.Stderr, "the member stopped:", runMember(spec))
		os.Exit(1)
	}
	if group := os.Getenv(blobGroupEnv); group != "" {
		fmt.Fprintln(os.Stderr, "the Processor has stopped:", runBlobProcessor(group))
		os.Exit(1)
	}
	for env, run := range map[string]func(string) error{kafkaMemberEnv: runKafkaMember, processorEnv: runProcessorProgram} {
		if spec := os.Getenv(env); spec != "" {
			if err := run(spec); err != nil {
				fmt.Fprintln(os.Stderr, "the process stopped:", err)
				os.Exit(1)
			}
			return
		}
	}
	os.Exit(etcdtest.Run(m,
		// azeventhubs/v2 v2.0.2 does not stop its token renewals.
		goleak.IgnoreTopFunction("github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/internal."+
			"(*Namespace).startNegotiateClaimRenewer.func3")))
}

// benchmarkCase is a part of the page that can be measured by itself.
type benchmarkCase struct {
	name    string
	measure func(t *testing.T, m mode) figures
}

var cases = []benchmarkCase{
	{"processor", benchProcessor},
	{"groups", benchGroups},
	{"scale", benchScale},
	{"largest", benchLargest},
	{"recovery", benchRecovery},
	{"changing-list", benchChangingList},
	{"operators", benchOperators},
	{"rest", benchRest},
	{"holdovers", benchRestAfterElection},
	{"passwords", benchPasswords},
	{"workers", benchWorkers},
	{"crashes", benchCrashes},
	{"frozen-leader", benchFrozenLeader},
	{"gateway", benchGateway},
	{"kafka", benchKafka},
	{"kafka-static", benchKafkaStatic},
	{"reading", benchReading},
	{"caught-up", benchCaughtUp},
	{"distance", benchDistance},
	{"concurrency", benchConcurrency},
	{"pipeline", benchPipeline},
	{"batches", benchBatches},
	{"checkpoints", benchCheckpoints},
	{"outages", benchOutages},
	{"exactly-once", benchExactlyOnce},
	{"snapshots", benchSnapshots},
	{"load-computing", benchComputing},
	{"load-waiting", benchWaiting},
	{"load-each", benchEach},
	{"load-idle", benchIdle},
	{"job-size", benchJobSize},
	{"job-river", benchRiver},
	{"job-disk", benchRiverOnDisk},
	{"store", benchStore},
	{"three-nodes", benchThreeNodes},
	{"writers", benchWriters},
}

// mode is full or quick. A quick run only shows that the cases work: it has fewer rounds and smaller sizes than the
// page states.
type mode string

const (
	full  mode = "full"
	quick mode = "quick"
)

// pick returns the value for a mode.
func pick[T any](m mode, inFull, inQuick T) T {
	if m == full {
		return inFull
	}
	return inQuick
}

func (m mode) rounds() int { return pick(m, 5, 1) }

// longRounds is the number of rounds for measurements that take many seconds.
func (m mode) longRounds() int { return pick(m, 3, 1) }

// writeRounds is the number of rounds for measurements of writes, which are short and noisy. Each takes one turn.
func (m mode) writeRounds() int { return pick(m, 21, 3) }

func (m mode) turn() time.Duration { return pick(m, 500*time.Millisecond, 100*time.Millisecond) }

// TestBenchmarks runs each case as a subtest, and writes the results and their page to the directory TENURE_BENCH_OUT.
// A case that is not selected, is skipped or fails keeps its published figures.
func TestBenchmarks(t *testing.T) {
	m := mode(os.Getenv("TENURE_BENCH"))
	if m != full && m != quick {
		t.Skip("run make bench or make bench-quick")
	}
	out := os.Getenv("TENURE_BENCH_OUT")
	require.NotEmpty(t, out, "TENURE_BENCH_OUT must be the directory for the results")

	all := readResults(t)
	measured := describeRun(t, m)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var results figures
			t.Run("measure", func(t *testing.T) { results = c.measure(t, m) }) // Its cleanup can fail too.
			if t.Failed() || results == nil {
				return
			}

			all[c.name] = caseRun{Measured: measured, Figures: results}
			all.write(t, out) // If a later case hangs, this one is not lost.
		})
	}
	all.write(t, out)
}

// describeRun returns the date, the commit and the machine.
func describeRun(t *testing.T, m mode) string {
	t.Helper()
	commit, err := testkit.CommandContext(t.Context(), "git", "describe", "--always", "--dirty", "--exclude=*").Output()
	require.NoError(t, err)

	model := "unknown CPU"
	info, _ := os.ReadFile("/proc/cpuinfo") // Only Linux has it.
	for line := range strings.Lines(string(info)) {
		if name, found := strings.CutPrefix(line, "model name\t: "); found {
			model = strings.TrimSpace(name)
		}
	}

	return fmt.Sprintf("%s at commit %s, on %d CPUs (%s), %s/%s, %s.%s", time.Now().Format(time.DateOnly),
		strings.TrimSpace(string(commit)), runtime.NumCPU(), model, runtime.GOOS, runtime.GOARCH, runtime.Version(),
		pick(m, "", " **A quick run, with smaller sizes than this page states.**"))
}

// record has the size of a Tenure checkpoint record. The baselines write it.
const checkpointValue = `{"sequence_number":123456,"offset":123456789,"owner_id":"consumer-0",` +
	`"last_modified_time":"2026-01-01T00:00:00.000000000Z","write_id":"ABCDEFGHIJKLMNOPQRSTUVWXYZ-1a"}`

func groupOf(name string) tenure.Group {
	return tenure.Group{Namespace: "bench.example", Stream: name, Name: "bench"}
}

// environment is an etcd cluster that syncs to disk, with a client and a store.
type environment struct {
	endpoints []string
	client    *clientv3.Client
	keeper    *lease.Keeper
	store     *groupstest.Store

	groups int // for unique names
}

func newEnvironment(t *testing.T, nodes int) *environment {
	t.Helper()
	cluster := etcdtest.StartCluster(t, nodes, etcdtest.Defaults, withSpace)
	return newEnvironmentOn(t, cluster.Endpoints(), cluster.Client(t))
}

// newEnvironmentWithProcess runs etcd in a separate process. Comparisons between processes require this: a process that
// embeds etcd would have an unfair advantage, because it need not wake another process.
func newEnvironmentWithProcess(t *testing.T) *environment {
	t.Helper()
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults, withSpace)
	return newEnvironmentOn(t, etcd.Endpoints(), etcd.Client(t))
}

func newEnvironmentOn(t *testing.T, endpoints []string, client *clientv3.Client) *environment {
	t.Helper()
	keeper, err := lease.NewKeeper(t.Context(), client, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = keeper.Close(context.Background()) }) // with the store

	store, err := groupstest.New(client, keeper, nil)
	require.NoError(t, err)
	return &environment{endpoints: endpoints, client: client, keeper: keeper, store: store}
}

// withSpace raises etcd's quota to hold everything that a run writes, because nothing is compacted.
func withSpace(cfg *embed.Config) { cfg.QuotaBackendBytes = 16 << 30 }
