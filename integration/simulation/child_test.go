package simulation

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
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

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/detsched"
	"github.com/tenure-go/tenure/internal/testkit"
)

// The behavior of a process depends on everything that ran in it before, for example through buffers that it reuses. So
// each seed gets a new process, which simulates several groups one after another.
const (
	resultEnv = "TENURE_SIMULATE_RESULT" // file for the results
	seedEnv   = "TENURE_SIMULATE_SEED"
)

// groupsPerProcess is the number of groups that a process simulates. Starting a process takes as long as a third of a
// group.
const groupsPerProcess = 10

// processTimeout is how long a process may run. After that it is considered hung, and is signaled to dump its
// goroutines.
const processTimeout = time.Minute

// dumpTimeout is how long printing the goroutines may take.
const dumpTimeout = 10 * time.Second

// TestChild_SimulatesSeed simulates the groups of a seed in a separate process.
func TestChild_SimulatesSeed(t *testing.T) {
	path := os.Getenv(resultEnv)
	if path == "" {
		t.Skip("TestSimulatedGroups runs this in separate processes")
	}
	seed, err := strconv.ParseUint(os.Getenv(seedEnv), 10, 64)
	require.NoError(t, err)
	cryptotest.SetGlobalRandom(t, seed)
	var results []result
	for random := rand.New(rand.NewPCG(seed, 0)); len(results) < groupsPerProcess; {
		// One group of each process has incidents instead of faults.
		run := simulate
		if len(results) == 0 {
			run = simulateIncidents
		}
		result := run(t, random.Uint64())
		results = append(results, result)
		if len(result.Violations) > 0 {
			break
		}
	}
	encoded, err := json.Marshal(results)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, encoded, 0o600))
}

// simulateInProcess simulates the groups of a seed in a new process, up to the first violation. A process that fails or
// hangs also counts as a violation.
func simulateInProcess(parent context.Context, folder string, seed uint64) (results []result, err error) {
	if folder, err = os.MkdirTemp(folder, ""); err != nil {
		return nil, fmt.Errorf("create a folder: %w", err)
	}
	ctx, cancel := context.WithTimeout(parent, processTimeout)
	defer cancel()
	run := command(ctx, folder, "TestChild_SimulatesSeed", seed)
	var output bytes.Buffer
	run.Stdout, run.Stderr = &output, &output
	if log := os.Getenv(logEnv); log != "" {
		run.Env = append(run.Env, logEnv+"="+log)
		run.Stdout, run.Stderr = os.Stdout, os.Stderr
	}
	if err := run.Run(); err != nil {
		if parent.Err() != nil {
			return nil, context.Cause(parent)
		}
		text := output.String()
		if ctx.Err() != nil {
			err, text = context.Cause(ctx), blockingGoroutines(text)
		}
		const limit = 20_000
		return []result{{Violations: checker.Violations{{
			Check: checker.Ends, Text: fmt.Sprintf("%v\n%s", err, text[max(0, len(text)-limit):]),
		}}}}, nil
	}
	encoded, err := os.ReadFile(filepath.Join(folder, resultFile))
	if err == nil {
		err = json.Unmarshal(encoded, &results)
	}
	if err != nil {
		return nil, fmt.Errorf("read the results of seed %d: %w", seed, err)
	}
	return results, nil
}

const resultFile = "outcomes"

// command returns a command that runs a test of this package with a seed. Its arguments and environment have the same
// length wherever it runs; see package detsched.
func command(ctx context.Context, folder, test string, seed uint64) *exec.Cmd {
	number := strconv.FormatUint(seed, 10)
	run := testkit.CommandContext(ctx, binary)
	run.Dir, run.Args = folder, []string{"simulation", "-test.run", "^" + test + "$", "-test.v"}
	run.Env = append(detsched.Environment(number), resultEnv+"="+resultFile, seedEnv+"="+number, "TMPDIR=.")
	run.Cancel = func() error { return run.Process.Signal(syscall.SIGQUIT) }
	run.WaitDelay = dumpTimeout
	return run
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

// TestChild_Hangs never returns.
func TestChild_Hangs(t *testing.T) {
	if os.Getenv(resultEnv) == "" {
		t.Skip("TestChild_HangIsReported runs this in a separate process")
	}
	synctest.Test(t, func(t *testing.T) {
		go func() { <-t.Context().Done() }()
		synctest.Wait()
		fmt.Println(hangMessage)
		var mu sync.Mutex
		mu.Lock()
		mu.Lock() // Time does not advance while a goroutine waits for a mutex.
	})
}

const hangMessage = "this test hangs now"

// A process that hangs is stopped, and its output shows only the goroutines that block it.
func TestChild_HangIsReported(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	run := command(ctx, t.TempDir(), "TestChild_Hangs", 1)
	out, err := run.StdoutPipe()
	require.NoError(t, err)
	var printed bytes.Buffer
	run.Stderr = &printed
	require.NoError(t, run.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == hangMessage {
			cancel()
		}
	}
	require.Error(t, run.Wait())
	require.Contains(t, printed.String(), "(durable")
	require.Contains(t, blockingGoroutines(printed.String()), "simulation.TestChild_Hangs.func1(")
	require.NotContains(t, blockingGoroutines(printed.String()), "(durable")
}
