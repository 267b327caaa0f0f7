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
	"github.com/tenure-go/tenure/internal/liveness"
)

const aboutCrashes = "### Crashes\n\nA process with four partitions is killed. Its lease has a TTL of 10 s. Time is " +
	"measured from the kill until the first worker or handler runs in a new process with the same owner ID. For " +
	"comparison, the process's liveness lock is deleted before the kill, so that its successor cannot detect that it " +
	"is dead."

const crashPartitions = 4

// crashes measures how long partitions go unprocessed after a process is killed.
func (w *environment) crashes(t *testing.T, rounds int) []figure {
	t.Helper()
	binary := buildTenure(t)
	run := func(group tenure.Group, owner string) *exec.Cmd {
		return exec.Command(binary, "run", "--endpoints", strings.Join(w.endpoints, ","), "--group", group.String(),
			"--owner-id", owner, "--partitions", strconv.Itoa(crashPartitions), "--output", "raw", "--log-level", "error", "--",
			"sh", "-c", plainWorker)
	}
	program := func(group tenure.Group, owner string) *exec.Cmd {
		spec, err := json.Marshal(memberSpec{
			Endpoints: w.endpoints, Group: group, Partitions: []string{"0", "1", "2", "3"}, OwnerID: owner,
		})
		require.NoError(t, err)
		member := exec.Command(os.Args[0])
		member.Env = append(os.Environ(), memberEnv+"="+string(spec))
		return member
	}
	var all []figure
	for _, c := range []struct {
		name  string
		start func(tenure.Group, string) *exec.Cmd
	}{
		{"`tenure run` is restarted immediately", run},
		{"a Go program is restarted immediately", program},
	} {
		now, before := figure{name: c.name, unit: "s", limit: new(0.5)}, figure{name: "the same without the lock", unit: "s"}
		for range rounds {
			now.values = append(now.values, w.newCrash(c.start, true).startAgain(t))
		}
		before.values = []float64{w.newCrash(c.start, false).startAgain(t)}
		all = append(all, now, before)
	}
	return all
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
	members, err := c.world.store.ListMembers(t.Context(), c.group)
	require.NoError(t, err)
	for _, m := range members {
		if m.OwnerID == owner && !c.locked {
			liveness.Forget(m.Lock)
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
