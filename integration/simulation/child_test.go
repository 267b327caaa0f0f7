package simulation

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/detsched"
	"github.com/tenure-go/tenure/integration/testkit"
)

// Each scenario runs in a process of its own. Only then is a run exactly repeatable, because the behavior of a process
// depends on everything that ran in it before. A run can also end at its first violation, or crash.

const (
	// childEnv is set in these processes, to the level of detail of the trace.
	childEnv = "TENURE_SIMULATE_CHILD"

	resultMarker = "RESULT "

	// processTimeout is how long a process may run. After that it is considered hung, and must dump its goroutines.
	processTimeout = time.Minute
	dumpTimeout    = 10 * time.Second

	// processesEndCleanly is the rule that a run violates if it panics, leaves a goroutine behind, or hangs.
	processesEndCleanly = "processesEndCleanly"
)

// TestChild_RunsScenario runs the scenario on its standard input.
func TestChild_RunsScenario(t *testing.T) {
	verbose, err := strconv.Atoi(os.Getenv(childEnv))
	if err != nil {
		t.Skip("the other tests run this in separate processes")
	}

	// There is no garbage collection below this limit.
	debug.SetMemoryLimit(1 << 30)

	text, err := io.ReadAll(os.Stdin)
	require.NoError(t, err)
	s, err := parseScenario(text)
	require.NoError(t, err)

	report := func(r result) { fmt.Println(resultMarker + encode(r)) }
	cryptotest.SetGlobalRandom(t, s.Seed)

	var r result
	synctest.Test(t, func(t *testing.T) {
		r = simulate(t, s, verbose, func(r result) {
			report(r)
			os.Exit(0)
		})
	})
	report(r)
}

// runScenario runs a scenario in a new process. With a verbose of 1, the result has a trace, and with 2 also the logs.
func runScenario(parent context.Context, s scenario, verbose int) (r result, _ error) {
	ctx, cancel := context.WithTimeout(parent, processTimeout)
	defer cancel()

	child := command(ctx, "TestChild_RunsScenario", s.Seed, verbose)
	child.Stdin = strings.NewReader(encode(s))
	output, err := child.CombinedOutput()

	trace, encoded, _ := bytes.Cut(output, []byte(resultMarker))
	r.trace = string(trace)

	switch {
	case parent.Err() != nil:
		return r, context.Cause(parent)
	case child.ProcessState == nil:
		return r, err
	case err == nil:
		err = json.NewDecoder(bytes.NewReader(encoded)).Decode(&r)
		if r.Known[*strictFor] > 0 && r.Violation == nil {
			r.Violation = &violation{Rule: *strictFor, Text: "it is a known failure"}
		}

		return r, err
	}

	text := r.trace
	if ctx.Err() != nil {
		text = "it hangs:\n" + blockingGoroutines(text)
	}

	r.Violation = &violation{Rule: processesEndCleanly, Text: fmt.Sprintf("%v\n%.20000s", err, text)}
	return r, nil
}

// command returns a command that runs a test of this package. Its arguments and environment have the same length
// wherever it runs; see package detsched.
func command(ctx context.Context, test string, seed uint64, verbose int) *exec.Cmd {
	child := testkit.CommandContext(ctx, binary)
	child.Args = []string{"simulation", "-test.run", "^" + test + "$"}
	child.Env = append(detsched.Environment(strconv.FormatUint(seed, 10)), fmt.Sprint(childEnv, "=", verbose))
	child.Cancel = func() error { return child.Process.Signal(syscall.SIGQUIT) }
	child.WaitDelay = dumpTimeout

	return child
}

// blockingGoroutines filters a goroutine dump, dropping the goroutines that do not keep virtual time from advancing.
func blockingGoroutines(printed string) string {
	paragraphs := strings.Split(printed, "\n\n")
	return strings.Join(slices.DeleteFunc(paragraphs, func(p string) bool {
		state, _, _ := strings.Cut(p, "\n")
		return strings.HasPrefix(state, "goroutine ") &&
			(!strings.Contains(state, "synctest bubble") || strings.Contains(state, "(durable"))
	}), "\n\n")
}

const hangMessage = "this test hangs now"

// TestChild_Hangs never returns.
func TestChild_Hangs(t *testing.T) {
	if os.Getenv(childEnv) == "" {
		t.Skip("TestChild_HangIsReported runs this in a separate process")
	}

	synctest.Test(t, func(t *testing.T) {
		go func() { <-t.Context().Done() }()
		synctest.Wait()
		fmt.Println(hangMessage)

		// Time does not advance while a goroutine waits for a mutex.
		var mu sync.Mutex
		mu.Lock()
		mu.Lock()
	})
}

// A process that hangs is stopped, and its output shows only the goroutines that block it.
func TestChild_HangIsReported(t *testing.T) {
	t.Parallel()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	child := command(ctx, "TestChild_Hangs", 1, 0)
	out, err := child.StdoutPipe()
	require.NoError(t, err)

	var printed bytes.Buffer
	child.Stderr = &printed
	require.NoError(t, child.Start())

	// The time limit expires once the process hangs.
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == hangMessage {
			cancel()
		}
	}

	require.Error(t, child.Wait())
	require.Contains(t, printed.String(), "(durable")
	require.Contains(t, blockingGoroutines(printed.String()), "simulation.TestChild_Hangs.func1(")
	require.NotContains(t, blockingGoroutines(printed.String()), "(durable")
}
