//go:build integration && sdks

package gateway

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

const (
	// exitHub is the exit status of a gateway that has stopped its program because of a recreated hub.
	exitHub = 4

	// oldEvents is the length of the partition that is deleted. The new one stays shorter, and refuses the old offset.
	oldEvents = 20

	// waitWarning is logged when the three minutes begin.
	waitWarning = "waiting for the program to reopen its partitions"
)

// With its SDK's default intervals, each of these reopens its partition before the gateway would stop it.
func TestRecreatedHub_ProgramRecoversByItself(t *testing.T) {
	t.Parallel()

	for _, test := range []struct {
		client               client
		interval, expiration time.Duration
	}{
		{golang, 10 * time.Second, time.Minute},
		{javascript, 10 * time.Second, time.Minute},
		{javaBatches, 30 * time.Second, 2 * time.Minute},
	} {
		t.Run(test.client.name, func(t *testing.T) {
			t.Parallel()
			f := newFleetAt(t, hubsim.Options{Partitions: 1, Events: oldEvents})
			f.interval = test.interval
			f.expiration = test.expiration
			program := f.serve("program", test.client)
			program.awaitEvent("checkpointed", oldEvents-1)

			f.recreateHub()
			f.awaitNewEvents()
			program.stop()
		})
	}
}

// Python recovers only if the new hub reaches its old offset. The checkpoint of the next event is then rejected.
func TestRecreatedHub_PythonRecoversAfterRejection(t *testing.T) {
	t.Parallel()
	f := newFleetAt(t, hubsim.Options{Partitions: 1, Events: oldEvents})
	f.interval = 30 * time.Second
	f.expiration = 3 * time.Minute
	program := f.serve("program", python)
	program.awaitEvent("checkpointed", oldEvents-1)

	f.recreateHub()
	program.awaitLog(waitWarning)
	f.hub.Append("0", oldEvents)

	f.awaitNewEvents()
	program.stop()
}

// These keep asking the new hub for the old offset, and neither list nor write a checkpoint.
func TestRecreatedHub_StalledProgramIsStopped(t *testing.T) {
	t.Parallel()

	for _, stalling := range []client{goUsage("short-wait"), python, pythonAsyncio} {
		t.Run(stalling.name, func(t *testing.T) {
			t.Parallel()
			f := newFleetAt(t, hubsim.Options{Partitions: 1, Events: oldEvents})
			program := f.serve("program", stalling)
			program.awaitEvent("checkpointed", oldEvents-1)

			f.recreateHub()
			program.requireStoppedForHub()

			// The advice works.
			f.serve("restarted", stalling)
			f.awaitNewEvents()
		})
	}
}

func TestRecreatedHub_SidecarFailsProbeUntilRestart(t *testing.T) {
	t.Parallel()
	stalling := goUsage("short-wait").command(t)
	f := newFleetAt(t, hubsim.Options{Partitions: 1, Events: oldEvents})
	f.expiration = shortExpiration

	gateway, account := sidecarCommand(t)
	storage := "AZURE_STORAGE_CONNECTION_STRING=" + account
	probes := etcdtest.FreeAddress(t)
	sidecar := f.launch("sidecar", append(gateway, "--metrics-addr", probes))
	sidecar.awaitLog(`serving {"address"`)
	program := f.launch("program", stalling, storage)
	program.awaitEvent("checkpointed", oldEvents-1)

	f.recreateHub()
	sidecar.awaitLog(waitWarning)
	sidecar.awaitLog("program has not reopened")
	f.awaitReadiness(probes, "within 3 minutes; restart the program")

	program.stop()
	f.launch("restarted", stalling, storage)
	f.awaitNewEvents()
	f.awaitReadiness(probes, "ok\n")
}

func TestRecreatedHub_ProgramWithoutPartitionKeepsRunning(t *testing.T) {
	t.Parallel()
	f := newFleetAt(t, hubsim.Options{Partitions: 1, Events: oldEvents})

	// One program owns the only partition, and a program in each language stands by.
	owner := f.serve("owner", goUsage("short-wait"))
	owner.awaitEvent("checkpointed", oldEvents-1)

	var standbys []*consumer
	for _, of := range []client{golang, python, javascript, javaBatches} {
		standby := f.serve(of.name, of)
		standby.awaitLog("client connected")
		standbys = append(standbys, standby)
	}

	// Only the owner is stopped, and a standby takes over.
	f.recreateHub()
	owner.requireStoppedForHub()
	f.awaitNewEvents()

	for _, standby := range standbys {
		standby.stop()
		require.False(t, standby.hasLogged(waitWarning), standby.name)
	}
}

// recreateHub replaces the hub by one whose only partition has the events 0 to 4.
func (f *fleet) recreateHub() {
	f.t.Helper()

	f.update(func() { clear(f.handled) })
	f.hub.Recreate(1)
	f.hub.Append("0", 5)
}

// awaitNewEvents waits until the events of recreateHub are handled, from the first one.
func (f *fleet) awaitNewEvents() {
	f.t.Helper()
	f.await("the new hub's events are handled", func() bool {
		return f.handled[event{"0", 0}] > 0 && f.handled[event{"0", 4}] > 0
	})
}

// awaitReadiness waits until the response of /readyz contains a text.
func (f *fleet) awaitReadiness(address, text string) {
	f.t.Helper()

	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		request, err := http.NewRequestWithContext(f.t.Context(), http.MethodGet, "http://"+address+"/readyz", nil)
		require.NoError(t, err)

		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)

		body, err := io.ReadAll(response.Body)
		require.NoError(t, errors.Join(err, response.Body.Close()))
		require.Contains(t, string(body), text)
	}, awaitTimeout, pollInterval)
}

// requireStoppedForHub waits until the gateway has noticed the new hub, and has stopped its program.
func (c *consumer) requireStoppedForHub() {
	c.fleet.t.Helper()

	c.awaitLog(waitWarning)
	c.awaitLog("the program was stopped: the event hub was recreated")
	c.awaitLog("Run this command again")
	require.Equal(c.fleet.t, exitHub, c.awaitExit())
}

func (c *consumer) hasLogged(text string) (found bool) {
	c.fleet.update(func() {
		found = slices.ContainsFunc(c.reports, func(r report) bool { return strings.Contains(r.log, text) })
	})

	return found
}

func (c *consumer) awaitLog(text string) {
	c.fleet.t.Helper()
	c.awaitReport(text, 0, func(r report) bool { return strings.Contains(r.log, text) })
}
