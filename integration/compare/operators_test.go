package compare_test

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

const (
	memory = "memory" // the peak RSS, in MiB
	read   = "read"   // what etcd has sent, in MB
)

// operators runs the command and the monitor against an etcd with stored groups.
type operators struct {
	*apart

	binary string
	rounds int
}

// benchOperators measures the operator's tools, with groups of several shapes.
func benchOperators(t *testing.T, m mode) figures {
	testkit.SkipUnlessRuns(t, "etcdctl", "version")

	o := &operators{apart: newApart(t, withSpace), binary: buildTenure(t), rounds: m.rounds()}
	all := make(figures)

	uuids := idsOf(pick(m, 100_000, 1000), uuidOf)
	o.storeGroups(t, "/uuids", uuids, 1)
	o.compareCommands(t, all, "uuids", uuids[7],
		"group list", "partition list", "partition show", "pause", "pause --all")
	o.compareMonitor(t, all, "uuids")

	names := idsOf(pick(m, 37_000, 370), func(i int) string { return fmt.Sprintf("Müller & Söhne/filiale-%d", i*7) })
	o.storeGroups(t, "/names", names, 1)
	o.compareCommands(t, all, "names", names[7], "partition list", "pause --all")
	o.compareMonitor(t, all, "names")

	few := idsOf(32, strconv.Itoa)
	o.storeGroups(t, "/few", few, 1)
	o.compareCommands(t, all, "few", few[7], "partition list", "pause --all")

	o.storeGroups(t, "/many", few, pick(m, 1000, 10))
	o.compareMonitor(t, all, "many")

	o.storeGroups(t, "/departed", few, 1)
	o.storeDeparted(t, "/departed", uuids)
	o.compareMonitor(t, all, "departed")

	return all
}

// compareCommands adds the figures of the named commands for the groups under the prefix /shape.
func (o *operators) compareCommands(t *testing.T, to figures, shape, partition string, names ...string) {
	t.Helper()

	prefix := "/" + shape
	group := storedGroup(0).String()

	tenure := func(args ...string) candidate {
		return func(t *testing.T) measures {
			t.Helper()
			return o.measure(t, o.command(t, prefix, args...))
		}
	}

	// Each round must find the same records.
	pause := func(what string) candidate {
		return func(t *testing.T) measures {
			t.Helper()
			defer tenure("partition", "resume", group, what)(t)

			return tenure("partition", "pause", group, what, "--timeout", "0")(t)
		}
	}

	commands := map[string]candidate{
		"group list":     tenure("group", "list"),
		"partition list": tenure("partition", "list", group),
		"partition show": tenure("partition", "show", group, partition),
		"pause":          pause(partition),
		"pause --all":    pause("--all"),
	}

	var candidates []candidate
	for _, name := range names {
		candidates = append(candidates, commands[name])
	}

	results := interleave(t, o.rounds, append(candidates, o.etcdctl(prefix))...)

	baseline := results[len(names)]
	for i, name := range names {
		to[shape+", "+name] = lessIsBetter(results[i][cpuTime], baseline[cpuTime])
		to[shape+", "+name+", memory"] = alone(results[i][memory]...)
		to[shape+", "+name+", read"] = alone(results[i][read]...)
	}

	// The page shows etcdctl's own memory and reads only for the largest group.
	if shape == "uuids" {
		to[shape+", etcdctl, memory"] = alone(baseline[memory]...)
		to[shape+", etcdctl, read"] = alone(baseline[read]...)
	}
}

func (o *operators) command(t *testing.T, prefix string, args ...string) *exec.Cmd {
	t.Helper()

	args = append(args, "--endpoints", o.endpoints[0], "--prefix", prefix)
	return testkit.CommandContext(t.Context(), o.binary, args...)
}

func (o *operators) etcdctl(prefix string) candidate {
	return func(t *testing.T) measures {
		t.Helper()

		return o.measure(t, testkit.CommandContext(t.Context(), "etcdctl", "--endpoints", o.endpoints[0],
			"--command-timeout", "2m", "get", "--prefix", prefix+"/"))
	}
}

// measure runs a command. Its CPU time includes etcd's.
func (o *operators) measure(t *testing.T, command *exec.Cmd) measures {
	t.Helper()

	var stderr strings.Builder
	command.Stderr = &stderr

	before := o.metrics(t)
	require.NoError(t, command.Start())

	// The peak that wait reports would include that of this process, from before the exec.
	var peak float64
	for now := peakOf(command); now > 0; now = peakOf(command) {
		peak = now
		<-time.After(2 * time.Millisecond)
	}

	require.NoError(t, command.Wait(), "%v: %s", command, &stderr)

	after := o.metrics(t)
	ours := command.ProcessState.UserTime() + command.ProcessState.SystemTime()

	return measures{
		cpuTime: ours.Seconds() + after.since(before, "process_cpu_seconds_total", ""),
		memory:  peak,
		read:    after.since(before, "etcd_network_client_grpc_sent_bytes_total", "") / 1e6,
	}
}

var peakLine = regexp.MustCompile(`VmHWM:\s*(\d+)`)

// peakOf returns the peak RSS of a process in MiB, or 0 if it has exited.
func peakOf(command *exec.Cmd) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", command.Process.Pid))

	found := peakLine.FindSubmatch(status)
	if found == nil {
		return 0
	}

	kibibytes, _ := strconv.ParseFloat(string(found[1]), 64) // It has only digits.
	return kibibytes / 1024
}

// compareMonitor adds the figures of the monitor for the groups under the prefix /shape.
func (o *operators) compareMonitor(t *testing.T, to figures, shape string) {
	t.Helper()

	prefix := "/" + shape
	monitor := func(t *testing.T) measures {
		t.Helper()
		return o.measureMonitor(t, prefix)
	}

	results := interleave(t, min(o.rounds, 3), monitor, o.etcdctl(prefix))
	to[shape+", monitor"] = lessIsBetter(results[0][memory], results[1][memory])
	to[shape+", metrics"] = alone(results[0]["metrics"]...)
}

// measureMonitor runs the monitor as the chart does. It is scraped, and its pages are read, while checkpoints change.
func (o *operators) measureMonitor(t *testing.T, prefix string) measures {
	t.Helper()

	address := etcdtest.FreeAddress(t)
	monitor := o.command(t, prefix, "monitor", "--metrics-addr", address)
	monitor.Env = append(os.Environ(), "GOMEMLIMIT=204MiB")
	require.NoError(t, monitor.Start())

	defer func() {
		require.NoError(t, monitor.Process.Kill())
		_ = monitor.Wait() // It was killed.
	}()

	require.Eventually(t, func() bool {
		_, err := sizeAt(t, "http://"+address+"/readyz")
		return err == nil
	}, 2*time.Minute, 100*time.Millisecond)

	var size int64
	for range 5 {
		o.rewriteCheckpoints(t, prefix)

		for _, path := range []string{"/state", "/state?group=" + storedGroup(0).String(), "/metrics"} {
			var err error
			size, err = sizeAt(t, "http://"+address+path)
			require.NoError(t, err)
		}

		// The monitor looks for stuck partitions every ten seconds.
		<-time.After(3 * time.Second)
	}

	return measures{memory: peakOf(monitor), "metrics": float64(size) / 1e3}
}

// sizeAt returns the length of a successful response, without compression.
func sizeAt(t *testing.T, url string) (int64, error) {
	t.Helper()

	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	request.Close = true

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	defer func() { _ = response.Body.Close() }()

	if response.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("%s: %s", url, response.Status)
	}

	return io.Copy(io.Discard, response.Body)
}
