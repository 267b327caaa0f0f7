//go:build sdks

package gateway

import (
	"bytes"
	"encoding/base64"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// forEachClient runs a test for every SDK.
func forEachClient(t *testing.T, test func(*testing.T, client)) {
	t.Helper()
	for _, c := range []client{java, golang, python, pythonAsyncio, javascript} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.command(t) // A first installation takes minutes, in which the hub would build up a backlog.
			test(t, c)
		})
	}
}

func TestFleet_StartJoinKillOutageAndStop(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()
		f := newFleet(t, 4)
		if client.name == java.name || client.name == javascript.name {
			f.expiration = reopenExpiration
		}
		a := f.serve("a", client)
		f.awaitBalanced(a)
		b := f.serve("b", client)
		f.awaitBalanced(a, b)

		f.etcd.Node(0).Stop()
		<-time.After(outage)
		f.etcd.Node(0).Restart()
		f.verify() // Handlers catch up with the events of the outage.
		f.awaitBalanced(a, b)

		a.kill()
		f.awaitBalanced(b)

		f.verify()
		b.stop()
		require.Zero(t, f.count(record.KindOwnership), "ownerships after the last consumer has stopped")
	})
}

// outage is longer than the TTL of the gateways, so they lose their leases.
const outage = 15 * time.Second

// reopenExpiration lets Java and JavaScript reopen a partition whose reader a move or an outage has ended. Unlike
// shortExpiration, it outlasts the outage, and the start of several processes on a busy machine.
const reopenExpiration = 45 * time.Second

// A process is paused between an event and its checkpoint, and another one takes over. The late checkpoint is rejected,
// even if the first process owns the partition again by then.
func TestTakeover_PausedProcessNeverRewindsCheckpoint(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()
		f := newFleet(t, 1)
		f.expiration = shortExpiration
		paused := f.serve("paused", client)
		f.expiration = time.Hour

		// The gateway is paused too, as when a machine is suspended, so the takeover waits only for the lease.
		overtake := func(name string) (event, *consumer) {
			f.awaitBalanced(paused)
			held := paused.holdEvent()
			paused.signalClient(syscall.SIGSTOP)
			require.NoError(t, paused.process.Signal(syscall.SIGSTOP))
			other := f.serve(name, client)
			other.awaitCheckpointAfter(held)
			require.NoError(t, paused.process.Signal(syscall.SIGCONT))
			paused.signalClient(syscall.SIGCONT)
			return held, other
		}

		held, other := overtake("second")
		require.Equal(t, http.StatusPreconditionFailed, paused.checkpointHeld(held).Status)
		other.stop()

		held, other = overtake("third")
		other.stop()
		require.Eventually(t, func() bool { return f.count(record.KindOwnership) == 1 }, awaitTimeout, pollInterval,
			"the paused process claims the partition again")
		require.Equal(t, http.StatusPreconditionFailed, paused.checkpointHeld(held).Status)

		f.awaitBalanced(paused)
		f.verify()
	})
}

func TestFleet_FourLanguagesShareGroup(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 10)
	f.expiration = reopenExpiration
	jvm, gopher, node := f.serve("java", javaBatches), f.serve("go", golang), f.serve("javascript", javascript)
	threads, asyncio := f.serve("python", python), f.serve("python-asyncio", pythonAsyncio)
	f.awaitBalanced(jvm, gopher, node, threads, asyncio)

	// Each language continues at the checkpoints of others.
	gopher.signalClient(syscall.SIGKILL)
	threads.stop()
	f.awaitBalanced(jvm, node, asyncio)
	jvm.signalClient(syscall.SIGKILL)
	gopher = f.serve("go-2", golang)
	f.awaitBalanced(gopher, node, asyncio)
	f.verify()
}

func TestFleet_MemberAndClientsShareGroup(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 6)
	f.expiration = reopenExpiration
	f.start = "latest"
	member := f.member("member")
	f.awaitBalanced(member)
	jvm, node := f.serve("java", javaBatches), f.serve("javascript", javascript)
	f.awaitBalanced(member, jvm, node)
	jvm.signalClient(syscall.SIGKILL)
	f.awaitBalanced(member, node)
	member.stop()
	f.awaitBalanced(node)
	f.verify()
}

// A member crashes before it has handled an event. The clients that take over would start at the latest event.
func TestTakeover_ResumesAtMemberStartPosition(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()
		f := newFleetAt(t, hubsim.Options{Partitions: 1})
		f.start = "latest"
		member := f.member("member")
		require.Eventually(t, func() bool { return f.count(record.KindCheckpoint) == 1 }, awaitTimeout, pollInterval,
			"the member stores its start")
		member.process.Kill()
		f.hub.Append("0", 20)
		f.serve("client", client)
		f.verify()
	})
}

// Java's handler of single events writes checkpoints without an offset. Java continues at them. Go could not, and must
// leave the partition alone instead of starting at the latest event.
func TestTakeover_CheckpointWithoutOffsetSkipsNoEvents(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	first := f.serve("java", java)
	f.awaitBalanced(first)
	first.stop()

	f.start = "latest"
	gopher := f.serve("go", golang)
	gopher.awaitReport("that it cannot claim the partition", 0, func(r report) bool {
		return strings.Contains(r.log, "checkpoint has no offset")
	})
	f.awaitBalanced(f.serve("java-2", java))
	f.verify()
}

func TestFleet_JavaAndSidecarRestart(t *testing.T) {
	t.Parallel()
	program := java.command(t)
	f := newFleet(t, 2)
	address, keyFile := etcdtest.FreeAddress(t), filepath.Join(t.TempDir(), "key")
	key := base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{7}, 32))
	require.NoError(t, os.WriteFile(keyFile, []byte(key), 0o600))
	gateway := []string{tenuretest.Command(t), "serve", "--blob-listen", address, "--account-key-file", keyFile}
	storage := "AZURE_STORAGE_CONNECTION_STRING=DefaultEndpointsProtocol=http;AccountName=tenure;AccountKey=" + key +
		";BlobEndpoint=http://" + address + "/tenure"

	sidecar, first := f.launch("sidecar", gateway), f.launch("java", program, storage)
	f.awaitBalanced(first)
	first.process.Kill()
	f.expiration = reopenExpiration
	second := f.launch("java-2", program, storage)
	f.awaitBalanced(second)

	sidecar.process.Kill()
	f.launch("sidecar-2", gateway)
	f.hub.Append("", 4) // A partition's second event is handled only after a checkpoint through the new sidecar.
	f.verify()
	f.awaitBalanced(second)
}
