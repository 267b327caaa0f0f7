package compare_test

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/identity"
)

const crashPartitions = 4

// benchCrashes measures how long partitions go unprocessed after a process is killed and restarted. The baseline is the
// same process without its liveness lock, so that its successor has to wait for the lease.
func benchCrashes(t *testing.T, m mode) figures {
	w := newEnvironment(t, 1)
	binary := buildTenure(t)
	run := func(group tenure.Group, owner string) *exec.Cmd {
		return testkit.Command(binary, "run", "--endpoints", strings.Join(w.endpoints, ","), "--group", group.String(),
			"--owner-id", owner, "--partitions", strconv.Itoa(crashPartitions), "--output", "raw", "--log-level", "error", "--",
			"sh", "-c", plainWorker)
	}
	program := func(group tenure.Group, owner string) *exec.Cmd {
		spec, err := json.Marshal(memberSpec{
			Endpoints: w.endpoints, Group: group, Partitions: []string{"0", "1", "2", "3"}, OwnerID: owner,
		})
		require.NoError(t, err)
		member := testkit.Command(os.Args[0])
		member.Env = append(os.Environ(), memberEnv+"="+string(spec))
		return member
	}

	measure := func(start func(tenure.Group, string) *exec.Cmd) figure {
		var locked []float64
		for range m.longRounds() {
			locked = append(locked, w.newCrash(start, true).startAgain(t))
		}
		return lessIsBetter(locked, []float64{w.newCrash(start, false).startAgain(t)})
	}
	return figures{"tenure run": measure(run), "Go": measure(program)}
}

// crash is a group in which a process is killed.
type crash struct {
	world  *environment
	group  tenure.Group
	start  func(tenure.Group, string) *exec.Cmd
	locked bool
}

func (w *environment) newCrash(start func(tenure.Group, string) *exec.Cmd, locked bool) *crash {
	w.groups++
	return &crash{w, groupOf(fmt.Sprintf("crash-%d", w.groups)), start, locked}
}

// process starts a member and returns its output, which contains an empty line for each started worker or handler.
func (c *crash) process(t *testing.T, owner string) (*exec.Cmd, io.Reader) {
	t.Helper()
	printed, pipe, err := os.Pipe()
	require.NoError(t, err)
	member := c.start(c.group, owner)
	member.Stdout, member.Stderr = pipe, os.Stderr
	require.NoError(t, member.Start())
	require.NoError(t, pipe.Close())
	t.Cleanup(func() { _ = member.Process.Kill(); _ = member.Wait(); _ = printed.Close() })
	return member, printed
}

func awaitLines(t *testing.T, printed io.Reader, n int) {
	t.Helper()
	_, err := io.ReadFull(printed, make([]byte, n))
	require.NoError(t, err)
}

// kill kills a process and returns the time of the kill.
func (c *crash) kill(t *testing.T, process *exec.Cmd, owner string) time.Time {
	t.Helper()
	snapshot, err := c.world.store.Store.Read(t.Context(), c.group)
	require.NoError(t, err)
	for _, m := range snapshot.Members {
		if m.OwnerID == owner && !c.locked {
			identity.ForgetLock(m.Lock)
		}
	}
	killed := time.Now()
	require.NoError(t, process.Process.Kill())
	_ = process.Wait() // It was killed.
	return killed
}

func (c *crash) startAgain(t *testing.T) float64 {
	t.Helper()
	first, printed := c.process(t, "a")
	awaitLines(t, printed, crashPartitions)
	killed := c.kill(t, first, "a")
	_, printed = c.process(t, "a")
	awaitLines(t, printed, 1)
	return time.Since(killed).Seconds()
}
