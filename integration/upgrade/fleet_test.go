package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// fleet is the processes of one group.
type fleet struct {
	t       *testing.T
	cluster *cluster
	group   string // with its namespace
	dir     string
	journal *journal

	running   []*process          // oldest first
	versionOf map[string]*version // by owner ID, also of the processes that have exited
}

// process is a process of the user's program. Its name is its owner ID.
type process struct {
	*child.Process

	version *version
	log     *testkit.Output
}

func (c *cluster) newFleet(group string) *fleet {
	dir := c.t.TempDir()

	return &fleet{
		t: c.t, cluster: c, group: group, dir: dir,
		journal:   newJournal(c.t, filepath.Join(dir, "journal")),
		versionOf: make(map[string]*version),
	}
}

// key returns the key of one of the group's records.
func (f *fleet) key(name string) string { return prefix + f.group + "/" + name }

// start starts a command of the user's program, with a new owner ID.
func (f *fleet) start(v *version, command string, flags ...string) *process {
	f.t.Helper()
	return f.startAs(fmt.Sprint(v.name, "-", len(f.versionOf)+1), v, command, flags...)
}

// startAs starts a command of the user's program. If it is still running at the end of the test, it is killed.
func (f *fleet) startAs(owner string, v *version, command string, flags ...string) *process {
	f.t.Helper()

	args := slices.Concat(v.program(f.t), []string{command, f.group}, flags)
	p := &process{version: v, log: new(testkit.Output)}

	run := testkit.Command(args[0], args[1:]...)
	run.Env = append(f.cluster.environment(), "TENURE_OWNER_ID="+owner)
	run.Stdout = f.journal.file
	run.Stderr = p.log

	var err error
	p.Process, err = child.Start(owner, run)
	require.NoError(f.t, err)

	f.t.Cleanup(func() {
		p.Kill()
		if f.t.Failed() && p.log.String() != "" {
			f.t.Logf("the log of %s in %s:\n%.2000s", owner, f.group, p.log)
		}
	})

	f.running = append(f.running, p)
	f.versionOf[owner] = v

	return p
}

// stop shuts a process down, which must succeed.
func (f *fleet) stop(p *process) {
	f.t.Helper()

	require.NoError(f.t, p.Signal(syscall.SIGTERM))
	require.Zero(f.t, f.awaitExit(p), "the exit status of %s", p.Name())
}

// stopAll shuts all processes down.
func (f *fleet) stopAll() {
	f.t.Helper()

	for len(f.running) > 0 {
		f.stop(f.running[0])
	}
}

// awaitExit returns the exit status of a process.
func (f *fleet) awaitExit(p *process) int {
	f.t.Helper()

	select {
	case <-p.Exited():
	case <-time.After(patience):
		f.t.Fatalf("%s is still running after %v", p.Name(), patience)
	}

	f.running = slices.DeleteFunc(f.running, func(other *process) bool { return other == p })
	f.journal.catchUp()

	return p.Wait()
}

// await waits until a condition holds. It fails the test as soon as a process exits, or the journal breaks a rule.
func (f *fleet) await(what string, holds func() bool) {
	f.t.Helper()

	poll := time.Tick(20 * time.Millisecond)
	deadline := time.After(patience)

	for f.journal.catchUp(); !holds(); f.journal.catchUp() {
		for _, p := range f.running {
			require.False(f.t, p.log.HasEnded(), "%s has exited, but the test waits until %s", p.Name(), what)
		}

		select {
		case <-poll:
		case <-deadline:
			f.t.Fatalf("the test has waited for %v until %s. Running handlers: %v", patience, what, f.journal.shares())
		}
	}
}

// awaitRecords waits until the group has a number of records whose names have a prefix.
func (f *fleet) awaitRecords(name string, count int) {
	f.t.Helper()

	f.await(fmt.Sprintf("%s has %d records", f.key(name), count), func() bool {
		return len(f.cluster.read(f.key(name))) == count
	})
}

// path returns the path of a file that the processes read.
func (f *fleet) path(name string) string { return filepath.Join(f.dir, name) }

// replaceFile writes such a file, so that no process reads a part of it.
func (f *fleet) replaceFile(name string, lines ...string) {
	f.t.Helper()

	require.NoError(f.t, os.WriteFile(f.path("next"), []byte(strings.Join(lines, "\n")), 0o600))
	require.NoError(f.t, os.Rename(f.path("next"), f.path(name)))
}
