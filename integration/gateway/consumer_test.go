//go:build integration

package gateway

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// consumer is a process of the fleet: a gateway with its child, a sidecar, a sidecar's client, or a member.
type consumer struct {
	fleet   *fleet
	name    string
	process *child.Process
	hold    string // its variable HOLD

	reports []report // guarded by the fleet's mutex
}

// report is a line that a consumer prints. See the package's documentation.
type report struct {
	event

	Kind   string    `json:"kind"`
	PID    int       `json:"pid"`
	Status int       `json:"status"`
	Client int       `json:"client"`
	Ages   []float64 `json:"ages"`
	Lag    int64     `json:"lag"`
	Owner  string    `json:"owner"`

	SequenceNumber int64 `json:"sequence_number"` // of "tenure consume", whose lines have no kind

	log string // a line of standard error, instead of the other fields
}

func (c *consumer) String() string { return c.name }

// serve starts a client as the child of a gateway, or by itself in a fleet on Azurite. The gateway stores no start
// position, so the client starts as it would on Blob storage.
func (f *fleet) serve(name string, of client, env ...string) *consumer {
	f.t.Helper()
	if f.store == onAzurite {
		return f.launch(name, of.command(f.t), env...)
	}
	return f.serveWith([]string{"--start", "program"}, name, of, env...)
}

// serveWith starts a client as the child of a gateway with these flags.
func (f *fleet) serveWith(flags []string, name string, of client, env ...string) *consumer {
	f.t.Helper()
	command := slices.Concat([]string{tenurebin.Path(f.t), "serve"}, flags, []string{"--"}, of.command(f.t))

	return f.launch(name, command, env...)
}

// sidecarCommand returns the command of a new sidecar, and its connection string.
func sidecarCommand(t *testing.T) (command []string, account string) {
	t.Helper()
	address, keyFile := etcdtest.FreeAddress(t), filepath.Join(t.TempDir(), "key")
	key := base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{7}, 32))
	require.NoError(t, os.WriteFile(keyFile, []byte(key), 0o600))

	command = []string{
		tenurebin.Path(t), "serve", "--start", "program", "--blob-listen", address, "--account-key-file", keyFile,
	}
	account = "DefaultEndpointsProtocol=http;AccountName=tenure;AccountKey=" + key +
		";BlobEndpoint=http://" + address + "/tenure"

	return command, account
}

// member starts "tenure consume".
func (f *fleet) member() *consumer {
	f.t.Helper()
	const name = "member"
	return f.launch(name, []string{
		tenurebin.Path(f.t), "consume", "--owner-id", name, "--from", "earliest",
		"--group", f.hub.Hub() + "/$Default", "--share-group",
	})
}

func (f *fleet) launch(name string, command []string, env ...string) *consumer {
	f.t.Helper()
	c := &consumer{fleet: f, name: name, hold: filepath.Join(f.t.TempDir(), "hold")}
	cmd := testkit.Command(command[0], command[1:]...)
	cmd.Env = slices.Concat(os.Environ(), f.storeEnv, env, []string{
		fmt.Sprint("INTERVAL=", f.interval.Seconds()), fmt.Sprint("EXPIRATION=", f.expiration.Seconds()),
		"EVENTHUB_CONNECTION_STRING=" + f.hub.HubConnectionString(), "START=" + f.start, "HOLD=" + c.hold,
	})
	stdout, err := cmd.StdoutPipe()
	require.NoError(f.t, err)
	stderr, err := cmd.StderrPipe()
	require.NoError(f.t, err)
	c.process, err = child.Start(name, cmd,
		child.Stream{From: stdout, Line: c.record}, child.Stream{From: stderr, Line: c.recordLog})
	require.NoError(f.t, err)
	f.t.Cleanup(c.process.Kill) // A gateway's child does not outlive it.
	return c
}

func (c *consumer) log(line []byte) {
	c.fleet.t.Logf("%s %s: %s", time.Now().Format("15:04:05.000"), c.name, line)
}

func (c *consumer) recordLog(line []byte) {
	c.log(line)
	c.fleet.update(func() { c.reports = append(c.reports, report{log: string(line)}) })
}

func (c *consumer) record(line []byte) {
	var r report
	if err := json.Unmarshal(line, &r); err != nil {
		c.log(line)
		return
	}
	f := c.fleet
	f.update(func() {
		switch r.Kind {
		case "":
			f.handled[event{r.Partition, r.SequenceNumber}]++
			f.readers[r.Partition] = c
		case "handled":
			f.handled[r.event]++
			f.order[r.Partition] = append(f.order[r.Partition], r.N)
		case "checkpointed":
			f.readers[r.Partition] = c
		case "rejected":
			c.log(line)
			f.rejected = append(f.rejected, fmt.Sprintf("%s: %s", c.name, line))
		case "health", "lag", "expired": // too frequent for the log
		default:
			c.log(line)
		}
		c.reports = append(c.reports, r)
	})
}

// reported returns the number of reports so far, to pass to awaitReport.
func (c *consumer) reported() (n int) {
	c.fleet.update(func() { n = len(c.reports) })
	return n
}

// awaitReport returns the first matching report after the first skip ones.
func (c *consumer) awaitReport(what string, skip int, matches func(report) bool) (found report) {
	c.fleet.t.Helper()
	c.fleet.await(c.name+" reports "+what, func() bool {
		i := slices.IndexFunc(c.reports[skip:], matches)
		if i >= 0 {
			found = c.reports[skip+i]
		}
		return i >= 0
	})
	return found
}

// matching returns the reports of one kind so far. The caller must hold the fleet's mutex.
func (c *consumer) matching(kind string) []report {
	return slices.DeleteFunc(slices.Clone(c.reports), func(r report) bool { return r.Kind != kind })
}

// count returns the number of reports of one kind so far.
func (c *consumer) count(kind string) (n int) {
	c.fleet.update(func() { n = len(c.matching(kind)) })
	return n
}

// awaitCount waits until there are n reports of one kind.
func (c *consumer) awaitCount(kind string, n int) {
	c.fleet.t.Helper()
	c.fleet.await(fmt.Sprintf("%s reports %q %d times", c.name, kind, n), func() bool {
		return len(c.matching(kind)) >= n
	})
}

// awaitEvent waits for a report of one kind about event n in each of the partitions, which default to all.
func (c *consumer) awaitEvent(kind string, n int64, partitions ...string) {
	c.fleet.t.Helper()
	if len(partitions) == 0 {
		for id := range c.fleet.partitions {
			partitions = append(partitions, strconv.Itoa(id))
		}
	}

	for _, id := range partitions {
		c.awaitReport(fmt.Sprintf("%q for event %d of partition %s", kind, n, id), 0, func(r report) bool {
			return r.Kind == kind && r.event == event{id, n}
		})
	}
}

// awaitCheckpointAfter waits until the consumer has written the checkpoint of a later event in the same partition.
func (c *consumer) awaitCheckpointAfter(e event) {
	c.fleet.t.Helper()
	c.awaitReport("a later checkpoint", 0, func(r report) bool {
		return r.Kind == "checkpointed" && r.Partition == e.Partition && r.N > e.N
	})
}

// signalClient sends a signal to the client, and not to its gateway.
func (c *consumer) signalClient(signal syscall.Signal) {
	c.fleet.t.Helper()
	started := c.awaitReport("its process ID", 0, func(r report) bool { return r.Kind == "started" })
	require.NoError(c.fleet.t, syscall.Kill(started.PID, signal))
}

// holdHandlers makes the handlers wait before their checkpoints.
func (c *consumer) holdHandlers() {
	c.fleet.t.Helper()
	require.NoError(c.fleet.t, os.WriteFile(c.hold, nil, 0o600))
}

// holdEvent makes the handlers wait before their checkpoints, and returns the event at which the first one waits.
func (c *consumer) holdEvent() event {
	c.fleet.t.Helper()
	skip := c.reported()
	c.holdHandlers()
	return c.awaitReport("that it holds an event", skip, func(r report) bool { return r.Kind == "holding" }).event
}

// checkpointHeld lets the handlers continue, and returns the outcome of a held event's checkpoint.
func (c *consumer) checkpointHeld(held event) report {
	c.fleet.t.Helper()
	skip := c.reported()
	require.NoError(c.fleet.t, os.Remove(c.hold))
	return c.awaitReport("the outcome of its late checkpoint", skip, func(r report) bool {
		return r.event == held && (r.Kind == "checkpointed" || r.Kind == "rejected")
	})
}

// stop sends SIGTERM, and checks that it exits successfully.
func (c *consumer) stop() {
	c.fleet.t.Helper()
	require.NoError(c.fleet.t, c.process.Signal(syscall.SIGTERM))
	require.Zero(c.fleet.t, c.awaitExit(), "exit status of %s", c.name)
}

// kill sends SIGKILL to the client, and waits until its gateway has exited too.
func (c *consumer) kill() {
	c.fleet.t.Helper()
	c.signalClient(syscall.SIGKILL)
	require.NotZero(c.fleet.t, c.awaitExit(), "exit status of %s", c.name)
}

// awaitExit returns the exit status.
func (c *consumer) awaitExit() int {
	c.fleet.t.Helper()
	select {
	case <-c.process.Exited():
	case <-time.After(awaitTimeout):
		require.FailNow(c.fleet.t, c.name+" does not exit")
	}
	return c.process.Wait()
}
