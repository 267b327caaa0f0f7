//go:build integration

package gateway

import (
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/record"
)

// forEachClient runs a test for each of the clients that the build tags select.
func forEachClient(t *testing.T, test func(*testing.T, client)) {
	t.Helper()
	for _, c := range selectedClients {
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

// Each consumer continues exactly at the checkpoints that the previous one, in another language, has written.
func TestCheckpoint_ResumedByOtherLanguage(t *testing.T) {
	t.Parallel()
	f := newFleetAt(t, hubsim.Options{Partitions: 2, Events: 20})
	f.forbidsRejections = true

	// Python's threads handle the events 0 to 9.
	first := f.serve("python", python)
	first.awaitEvent("checkpointed", 9)
	first.stop()

	// From now on, a consumer that ignored a checkpoint would skip the events from before its start.
	f.start = "latest"
	f.appendToEach(10)
	second := f.serve("javascript", javascript)
	second.awaitEvent("checkpointed", 19)
	second.kill()

	// Python's asyncio takes over from the killed process.
	f.appendToEach(10)
	third := f.serve("python-asyncio", pythonAsyncio)
	third.awaitEvent("checkpointed", 29)
	third.stop()

	f.verifyOutcome([]string{"0-29", "0-29"})
}

func TestFleet_MemberPythonAndJavaScriptShareGroup(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 6)
	f.expiration = reopenExpiration

	// The clients join a member, and default to the latest event.
	f.start = "latest"
	member := f.member()
	f.awaitBalanced(member)
	asyncio := f.serve("python-asyncio", pythonAsyncio)
	node := f.serve("javascript", javascript)
	f.awaitBalanced(member, asyncio, node)

	// A client is killed, and then the member leaves.
	node.kill()
	f.awaitBalanced(member, asyncio)
	member.stop()
	f.awaitBalanced(asyncio)

	f.verify()
}

// A member crashes before it has handled an event. The clients that take over would start at the latest event.
func TestTakeover_ResumesAtMemberStartPosition(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()
		f := newFleetAt(t, hubsim.Options{Partitions: 1})
		f.start = "latest"
		member := f.member()
		require.Eventually(t, func() bool { return f.count(record.KindCheckpoint) == 1 }, awaitTimeout, pollInterval,
			"the member stores its start")
		member.process.Kill()
		f.hub.Append("0", 20)
		f.serve("client", client)
		f.verify()
	})
}
