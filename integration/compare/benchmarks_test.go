package compare_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/goleak"
	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/azurite"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/groupstest"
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
	os.Exit(etcdtest.Run(m,
		// azeventhubs/v2 v2.0.2 does not stop its token renewals.
		goleak.IgnoreTopFunction("github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/internal."+
			"(*Namespace).startNegotiateClaimRenewer.func3")))
}

// record has the size of a Tenure checkpoint record. The alternatives write it.
const record = `{"sequence_number":123456,"offset":123456789,"owner_id":"consumer-0",` +
	`"last_modified_time":"2026-01-01T00:00:00.000000000Z","write_id":"ABCDEFGHIJKLMNOPQRSTUVWXYZ-1a"}`

func groupOf(name string) tenure.Group {
	return tenure.Group{Namespace: "bench.example", Stream: name, Name: "bench"}
}

func claimsOf(group tenure.Group, n int) []tenure.Ownership {
	claims := make([]tenure.Ownership, n)
	for i := range claims {
		claims[i] = tenure.Ownership{Group: group, PartitionID: strconv.Itoa(i), OwnerID: "consumer-0"}
	}
	return claims
}

// environment is an etcd cluster that syncs to disk, with a store and other clients.
type environment struct {
	endpoints []string
	client    *clientv3.Client
	keeper    *lease.Keeper
	store     *groupstest.Store
	turn      time.Duration // duration of one write measurement

	blobs      *checkpoints.BlobStore // may be nil
	blobGroups int

	groups    int
	latencies []float64 // from the latest write measurement, sorted
}

func newEnvironment(t *testing.T, members int, turn time.Duration) *environment {
	t.Helper()
	cluster := etcdtest.StartCluster(t, members, etcdtest.Defaults, withSpace)
	return newEnvironmentOn(t, cluster.Endpoints(), cluster.Client(t), turn)
}

// newEnvironmentWithProcess runs etcd in a separate process. Comparisons between processes require this: a process that
// embeds etcd would have an unfair advantage, because it need not wake another process.
func newEnvironmentWithProcess(t *testing.T, turn time.Duration) *environment {
	t.Helper()
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults, withSpace)
	return newEnvironmentOn(t, etcd.Endpoints(), etcd.Client(t), turn)
}

func newEnvironmentOn(t *testing.T, endpoints []string, client *clientv3.Client, turn time.Duration) *environment {
	t.Helper()
	w := &environment{endpoints: endpoints, client: client, turn: turn}
	var err error
	w.keeper, err = lease.NewKeeper(t.Context(), w.client, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = w.keeper.Close(context.Background()) }) // with the store
	w.store, err = groupstest.New(w.client, w.keeper, nil)
	require.NoError(t, err)
	return w
}

// withSpace raises etcd's quota to hold everything that a run writes, because nothing is compacted.
func withSpace(cfg *embed.Config) { cfg.QuotaBackendBytes = 16 << 30 }

// withBlobs adds a BlobStore backed by an Azurite container.
func (w *environment) withBlobs(t *testing.T) {
	t.Helper()
	client, err := container.NewClientFromConnectionString(azurite.Start(t).ConnectionString(), "checkpoints", nil)
	require.NoError(t, err)
	_, err = client.Create(t.Context(), nil)
	require.NoError(t, err)
	w.blobs, err = checkpoints.NewBlobStore(client, nil)
	require.NoError(t, err)
}

// TestBenchmarks runs all benchmarks, and writes a page and its plots to the directory TENURE_BENCH_OUT. It is skipped
// unless TENURE_BENCH is full or quick. A missed target does not fail the test, because machines differ.
func TestBenchmarks(t *testing.T) {
	mode := os.Getenv("TENURE_BENCH")
	rounds, resting, planned, planners := 5, time.Minute, 1_000_000, 2_000
	idle := 400                        // members at rest
	read := 500_000                    // events
	writing, turn := 21, time.Second/2 // rounds and duration of write measurements, which are noisier
	sizes := []size{{1000, 50}, {1000, 200}, {10_000, 50}, {10_000, 200}}
	switch mode {
	case full:
	case quick:
		rounds, resting, planned, planners = 3, 3*time.Second, 100_000, 200
		idle, read = 50, 50_000
		writing, turn = 7, 100*time.Millisecond
		sizes = []size{{1000, 20}}
	default:
		t.Skip("run make bench or make bench-quick")
	}
	out := os.Getenv("TENURE_BENCH_OUT")
	require.NotEmpty(t, out, "TENURE_BENCH_OUT must be the directory for the results")
	require.NoError(t, os.MkdirAll(filepath.Join(out, "benchmarks"), 0o755))
	began := time.Now()
	var page bytes.Buffer
	rates, tails := newLines("callers", "writes per second"), newLines("latency, ms", "fraction of writes")
	converged := newLines("partitions", "seconds until balanced")
	var sdk []float64 // cold start times of the SDK's Processor, balanced and greedy

	t.Run("one etcd node", func(t *testing.T) {
		w := newEnvironment(t, 1, turn)
		w.withBlobs(t)
		page.WriteString("## One etcd node\n\n")
		page.WriteString(w.claims(t, 1024).run(t, rounds).table() + "\n")
		for _, callers := range []int{1, 64, 256, 1024} {
			o := w.checkpoints(t, callers, callers).run(t, writing)
			page.WriteString(o.table() + "\n")
			for _, c := range o.candidates {
				rates.add(c.name, float64(callers), median(o.values(c.name, rate)))
				if callers == 256 {
					c.measure(t)
					tails.addDistribution(c.name, w.latencies)
				}
			}
		}
		page.WriteString(w.checkpoints(t, 64, 1).run(t, writing).table() + "\n")
		page.WriteString(w.listing(t, 1024).run(t, rounds).table() + "\n")
		page.WriteString(w.reading(t, read).run(t, rounds).table() + "\n")
		page.WriteString(w.readingFiles(t, 4*read).run(t, rounds).table() + "\n")
	})
	t.Run("service", func(t *testing.T) {
		w := newEnvironmentWithProcess(t, turn)
		for _, load := range []struct{ callers, sessions int }{{1, 1}, {64, 1}, {64, 8}, {64, 64}} {
			page.WriteString(w.served(t, load.callers, load.sessions).run(t, writing).table() + "\n")
		}
		for _, c := range w.concurrency(t, read) {
			page.WriteString(c.run(t, rounds).table() + "\n")
		}
	})
	t.Run("groups", func(t *testing.T) {
		w := newEnvironment(t, 1, turn)
		var all []figure
		for _, size := range []struct {
			partitions, members int
			within              *float64
		}{{16, 8, nil}, {128, 8, new(1.0)}, {1024, 8, nil}, {1024, 32, new(2.0)}} {
			converging := w.convergence(t, size.partitions, size.members, min(rounds, 5), size.within)
			if size.members == 8 {
				converged.add("cold start, 8 members", float64(size.partitions), median(converging[0].values))
				converged.add("one member joins", float64(size.partitions), median(converging[1].values))
			}
			all = append(all, converging...)
		}
		page.WriteString(figures("### Groups\n\nAll members run in one process, each with its own client and lease. "+
			"All times include a rebalance delay of 250 ms.", all...))
		page.WriteString(figures(aboutProcessors, w.rebalancing(t, 128, 8, rounds-2, 200*time.Millisecond)...))
		if mode == full {
			usual := w.rebalancingByDefault(t, 128, 8)
			page.WriteString(figures("With the SDK's default intervals, one run each:", usual...))
			for _, f := range usual {
				sdk = append(sdk, median(f.values))
			}
		}
		for _, c := range planning(planned, planners) {
			page.WriteString(c.run(t, min(rounds, 5)).table() + "\n")
		}
		page.WriteString(figures(aboutLeases, w.leases(t, rounds-2)...))
		page.WriteString(figures(aboutLogins, logins(t, rounds-2)...))
		page.WriteString(atRest(idle, resting/3).run(t, min(rounds, 3)).table() + "\n")
		page.WriteString(writingTogether(resting/6).run(t, min(rounds, 3)).table() + "\n")
		page.WriteString(figures(aboutAllocations, allocations(t)...))
	})
	t.Run("directory", func(t *testing.T) {
		page.WriteString(newEnvironmentWithProcess(t, turn).directory(t, writing))
	})
	t.Run("workers", func(t *testing.T) {
		w := newEnvironment(t, 1, turn)
		page.WriteString(figures(aboutWorkers, w.workers(t, rounds-2)...))
		page.WriteString(figures(aboutCrashes, w.crashes(t, rounds-2)...))
	})
	t.Run("gateway", func(t *testing.T) {
		if mode != full {
			t.Skip("a single round waits two minutes for the SDK's default timers")
		}
		page.WriteString(gatewaySection(t, rounds))
	})
	t.Run("exactly once", func(t *testing.T) {
		for _, c := range comparisonsOfExactlyOnce(t, turn) {
			page.WriteString(c.run(t, writing).table() + "\n")
		}
	})
	t.Run("gaps", func(t *testing.T) {
		gaps := int64(500_000)
		if mode != full {
			gaps /= 100
		}
		page.WriteString(afterGaps(t, gaps).run(t, writing).table() + "\n")
	})
	t.Run("scale", func(t *testing.T) {
		var all []groupCost
		for _, size := range sizes {
			all = append(all, measureGroup(t, size.partitions, size.members, min(resting, 10*time.Second)))
		}
		largest := all[len(all)-1]
		what := fmt.Sprintf("%d partitions, %d members: ", largest.partitions, largest.members)
		whatShort := fmt.Sprintf("%d partitions, %d members, TTL of 2 s: ", largest.partitions, largest.members)
		cold, recovered := measureShortLeases(t, largest.partitions, largest.members)
		scale := []figure{
			{
				name: what + "cold start until balanced", values: []float64{largest.cold}, unit: "s", limit: new(3.0),
			},
			{
				name: what + "CPU time of all members for the cold start", values: []float64{largest.ours}, unit: "s",
				limit: new(5.0),
			},
			{
				name: what + "until balanced after a member is killed", values: []float64{largest.recovered}, unit: "s",
				limit: new(usualTTL.Seconds() + 2),
			},
			{
				name:   what + "until balanced after all members are paused for longer than the TTL",
				values: []float64{largest.again}, unit: "s", limit: new(6.0),
			},
			{name: what + "heap per member", values: []float64{largest.heap / (1 << 20)}, unit: "MiB", limit: new(3.0)},
			{name: whatShort + "cold start until balanced", values: []float64{cold}, unit: "s", limit: new(15.0)},
			{
				name: whatShort + "until balanced after a member is killed", values: []float64{recovered}, unit: "s",
				limit: new(shortTTL.Seconds() + 2),
			},
		}
		if mode == full {
			const what = "100000 partitions, 1000 members, TTL of 60 s: "
			cold, heap := measureColdStart(t, 100_000, 1000)
			scale = append(scale, figure{
				name: what + "cold start until balanced", values: []float64{cold}, unit: "s", limit: new(60.0),
			}, figure{name: what + "heap per member", values: []float64{heap / (1 << 20)}, unit: "MiB", limit: new(12.0)})
		}
		page.WriteString(figures(aboutScale, scale...) + costTable(all))
	})
	t.Run("three etcd nodes", func(t *testing.T) {
		w := newEnvironment(t, 3, turn)
		page.WriteString("## Three etcd nodes\n\nAll three nodes share one machine and one disk.\n\n")
		page.WriteString(w.claims(t, 1024).run(t, rounds).table() + "\n")
		page.WriteString(w.checkpoints(t, 256, 256).run(t, writing).table() + "\n")
	})
	t.Log(page.String())
	if t.Failed() {
		return
	}
	rates.p.Title.Text, tails.p.Title.Text = "Checkpoints by number of callers", "Latency of checkpoints, 256 callers"
	converged.p.Title.Text = "Time until partitions are balanced"
	rates.logX()
	converged.logX()
	tails.logX()
	rates.save(t, filepath.Join(out, "benchmarks", "rates.svg"))
	tails.save(t, filepath.Join(out, "benchmarks", "latencies.svg"))
	converged.save(t, filepath.Join(out, "benchmarks", "convergence.svg"))
	if cold := converged.of["cold start, 8 members"]; len(sdk) == 2 && len(cold) > 1 {
		saveBarChart(t, filepath.Join(out, "benchmarks", "processor.svg"), aboutBars,
			[]string{"SDK, balanced", "SDK, greedy", "Tenure"}, append(sdk, cold[1].Y))
	}
	took := time.Since(began).Round(time.Second)
	text := fmt.Sprintf(intro, mode, machine(t), rounds, writing, turn, took) + page.String()
	require.NoError(t, os.WriteFile(filepath.Join(out, "benchmarks.md"), []byte(strings.TrimSpace(text)+"\n"), 0o644))
}

const (
	full  = "full"
	quick = "quick"
)

type size struct{ partitions, members int }

const aboutProcessors = "### The Event Hubs SDK's Processor\n\nThe SDK's own load balancing, with Tenure's store and " +
	"the simulated hub. The balancing interval is about 200 ms here; the default is 10 s. Round counts are the maximum " +
	"over all Processors."

const aboutBars = "Cold start until balanced, compared with the SDK's Processor"

const aboutLeases = "### Leases\n\nLeases have a TTL of 2 s, and the network is cut between two renewals. A negative " +
	"time means that the holder detects the loss before another process can claim its partitions."

const aboutAllocations = "### Allocations\n\nCombined allocations of the store and the etcd client. etcd runs in a " +
	"separate process. A test enforces the targets."

const aboutScale = "### Scale\n\nAll members start simultaneously, each with its own client and, unless noted, a TTL " +
	"of 10 s. They share one process, except for the member that is killed. etcd runs in a separate process on the " +
	"same machine. ∞ means that the group never became balanced, because leases expired on the overloaded machine."

const intro = "# Benchmarks\n\nGenerated by `make bench` (%s run) on %s. Everything runs on that machine: the " +
	"callers, etcd (syncing to disk), and the systems that Tenure is compared with. Each of %d rounds measures every " +
	"candidate once, in a different order. Write benchmarks run %d rounds of %v each. Ratios compare results from the " +
	"same round, and a ratio above 1 favors Tenure. Absolute numbers depend on the machine. The run took %v.\n\n" +
	"![Cold start until balanced](benchmarks/processor.svg)\n\n" +
	"![Checkpoints by number of callers](benchmarks/rates.svg)\n\n" +
	"![Checkpoint latency](benchmarks/latencies.svg)\n\n" +
	"![Time until partitions are balanced](benchmarks/convergence.svg)\n\n"

// machine returns the CPU, platform and Go version.
func machine(t *testing.T) string {
	t.Helper()
	model := "unknown CPU"
	if text, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		for line := range strings.Lines(string(text)) {
			if name, found := strings.CutPrefix(line, "model name\t: "); found {
				model = strings.TrimSpace(name)
				break
			}
		}
	}
	return fmt.Sprintf("%d CPUs (%s), %s/%s, %s", runtime.NumCPU(), model, runtime.GOOS, runtime.GOARCH,
		runtime.Version())
}

// lines is a plot with a line for each candidate.
type lines struct {
	p     *plot.Plot
	names []string
	of    map[string]plotter.XYs
}

func newLines(x, y string) *lines {
	p := plot.New()
	p.X.Label.Text, p.Y.Label.Text = x, y
	p.Y.Min = 0
	p.Add(plotter.NewGrid())
	return &lines{p: p, of: make(map[string]plotter.XYs)}
}

func (l *lines) add(name string, x, y float64) {
	if _, known := l.of[name]; !known {
		l.names = append(l.names, name)
	}
	l.of[name] = append(l.of[name], plotter.XY{X: x, Y: y})
}

// addDistribution adds the cumulative distribution of latencies.
func (l *lines) addDistribution(name string, sorted []float64) {
	for i := range 200 {
		part := float64(i+1) / 200
		at := int(math.Ceil(part*float64(len(sorted)))) - 1
		l.add(name, sorted[at]*1e3, part)
	}
}

func (l *lines) logX() { l.p.X.Scale, l.p.X.Tick.Marker = plot.LogScale{}, plot.LogTicks{Prec: -1} }

func (l *lines) save(t *testing.T, path string) {
	t.Helper()
	if len(l.names) == 0 {
		return // excluded by go test -run
	}
	var all []any
	for _, name := range l.names {
		if len(l.of[name]) > 1 { // A line needs two points.
			all = append(all, name, l.of[name])
		}
	}
	require.NoError(t, plotutil.AddLines(l.p, all...))
	legend := l.p.Legend
	l.p.Legend = plot.NewLegend()
	legend.Top, legend.Left = true, true
	file := vgsvg.New(plotWidth+legendWidth, plotHeight)
	whole := draw.New(file)
	l.p.Draw(draw.Crop(whole, 0, -legendWidth, 0, 0))
	legend.Draw(draw.Crop(whole, plotWidth, 0, 0, -vg.Centimeter)) // next to the plot, so that it hides no line
	savePicture(t, path, file)
}

const (
	plotWidth, plotHeight = 16 * vg.Centimeter, 10 * vg.Centimeter
	legendWidth           = 9.5 * vg.Centimeter // Some browsers use a wider font.
)

func savePicture(t *testing.T, path string, picture io.WriterTo) {
	t.Helper()
	file, err := os.Create(path)
	require.NoError(t, err)
	_, err = picture.WriteTo(file)
	require.NoError(t, errors.Join(err, file.Close()))
}

// saveBarChart saves a bar chart of durations in seconds.
func saveBarChart(t *testing.T, path, title string, names []string, seconds []float64) {
	t.Helper()
	p := plot.New()
	p.Title.Text, p.X.Label.Text = title, "seconds"
	p.X.Min, p.X.Max = 0, 1.15*slices.Max(seconds)
	bars, err := plotter.NewBarChart(plotter.Values(seconds), vg.Centimeter)
	require.NoError(t, err)
	bars.Horizontal, bars.LineStyle.Width, bars.Color = true, 0, plotutil.Color(0)
	p.Add(bars)
	var labels plotter.XYLabels
	for i, value := range seconds {
		labels.XYs = append(labels.XYs, plotter.XY{X: value, Y: float64(i)})
		labels.Labels = append(labels.Labels, fmt.Sprintf(" %.3g s", value))
	}
	values, err := plotter.NewLabels(labels)
	require.NoError(t, err)
	for i := range values.TextStyle {
		values.TextStyle[i].YAlign = draw.YCenter
	}
	p.Add(values)
	for i := range names {
		names[i] += "      " // Without the spaces, names in a wider font would overlap the bars.
	}
	p.NominalY(names...)
	require.NoError(t, p.Save(plotWidth, 6*vg.Centimeter, path))
}
