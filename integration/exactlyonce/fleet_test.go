//go:build integration

package exactlyonce_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

const (
	fleetSize = 4

	// pauseDuration makes a paused process lose its lease, which takes 10 s to expire.
	pauseDuration = 12 * time.Second
)

// fleet is a set of consumer processes. Half of them use pgx, and the other half database/sql. One of each kind has a
// lock_timeout, and the other waits for locks without limit.
type fleet struct {
	t           *testing.T
	databaseURL string
	env         []string
	consumers   [fleetSize]*child.Process
}

// startFleet starts all consumers, with additional environment variables.
func startFleet(t *testing.T, databaseURL string, env []string) *fleet {
	t.Helper()

	f := &fleet{t: t, databaseURL: databaseURL, env: env}
	for i := range f.consumers {
		f.start(i)
	}
	t.Cleanup(f.stop)

	return f
}

func (f *fleet) start(i int) {
	f.t.Helper()
	name := fmt.Sprintf("consumer-%d", i)
	driver := []string{"pgx", "database/sql"}[i%2]
	lockTimeout := []string{"500ms", "0"}[i/2]

	log, err := os.OpenFile(filepath.Join(f.t.ArtifactDir(), name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(f.t, err)
	defer func() { _ = log.Close() }() // The process has its own copy.

	// With these variables, the test binary runs as a consumer, see TestMain.
	self, err := os.Executable()
	require.NoError(f.t, err)
	cmd := testkit.Command(self)
	cmd.Env = slices.Concat(os.Environ(), f.env, []string{
		nameEnv + "=" + name,
		driverEnv + "=" + driver,
		databaseEnv + "=" + f.databaseURL + "&lock_timeout=" + lockTimeout,
	})
	cmd.Stdout = log
	cmd.Stderr = log

	f.consumers[i], err = child.Start(name, cmd)
	require.NoError(f.t, err)
}

// pause pauses a consumer for pauseDuration.
func (f *fleet) pause(i int) (awaitResumed func() error) {
	f.t.Helper()
	paused := f.consumers[i]
	require.NoError(f.t, paused.Signal(syscall.SIGSTOP))

	resumed := make(chan error, 1)
	time.AfterFunc(pauseDuration, func() { resumed <- paused.Signal(syscall.SIGCONT) })

	return func() error { return <-resumed }
}

func (f *fleet) killAndRestart(i int) {
	f.t.Helper()
	f.consumers[i].Kill()
	f.consumers[i].Wait()
	f.start(i)
}

func (f *fleet) shutDownAndRestart(i int) {
	f.t.Helper()
	require.NoError(f.t, f.consumers[i].Signal(syscall.SIGTERM))
	f.consumers[i].Wait()
	f.start(i)
}

// stop shuts down all consumers, and waits until they have exited.
func (f *fleet) stop() {
	for _, c := range f.consumers {
		_ = c.Signal(syscall.SIGTERM)
	}

	for _, c := range f.consumers {
		c.Wait()
	}
}
