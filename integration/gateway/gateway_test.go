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

// outage is longer than the TTL of the gateways, so they lose their leases.
const outage = 15 * time.Second

// reopenExpiration lets Java and JavaScript reopen a partition whose reader a move or an outage has ended. Unlike
// shortExpiration, it outlasts the outage, and the start of several processes on a busy machine.
const reopenExpiration = 45 * time.Second

// An unmodified client goes through the life of a group on the gateway. No event is skipped, and no checkpoint moves
// back.
func TestFleet_StartJoinKillOutageAndStop(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()

		f := newFleet(t, 4)
		if client.name == java.name || client.name == javascript.name {
			f.expiration = reopenExpiration
		}

		// The first consumer claims all partitions, and the second one steals half of them.
		a := f.serve("a", client)
		f.awaitBalanced(a)
		b := f.serve("b", client)
		f.awaitBalanced(a, b)

		// etcd is down until both gateways have lost their leases.
		f.etcd.Node(0).Stop()
		<-time.After(outage)
		f.etcd.Node(0).Restart()

		// The same processes catch up with the events of the outage, and share the partitions again.
		f.verify()
		f.awaitBalanced(a, b)

		// One consumer crashes, and the other takes over.
		a.kill()
		f.awaitBalanced(b)
		f.verify()

		// The last one stops, and leaves nothing for a successor to wait for.
		b.stop()
		require.Zero(t, f.count(record.KindOwnership), "ownerships after the last consumer has stopped")
	})
}

// A process is paused between an event and its checkpoint, and another one takes over. The late checkpoint is rejected,
// even if the first process owns the partition again by then (G3).
func TestTakeover_PausedProcessNeverRewindsCheckpoint(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()

		// The process that will be paused has to reopen the partition after each rejection. The others keep their long
		// expiration, so they can take over only because its lease expires.
		f := newFleet(t, 1)
		f.expiration = shortExpiration
		paused := f.serve("paused", client)
		f.expiration = time.Hour
		f.awaitBalanced(paused)

		// While it is paused before a checkpoint, a second process takes over and gets past that event.
		held := paused.holdEvent()
		paused.suspend()
		second := f.serve("second", client)
		second.awaitCheckpointAfter(held)
		paused.resume()

		// The late checkpoint arrives while the second process owns the partition.
		require.Equal(t, http.StatusPreconditionFailed, paused.checkpointHeld(held).Status)
		second.stop()
		f.awaitBalanced(paused)

		// The same happens with a third process.
		held = paused.holdEvent()
		paused.suspend()
		third := f.serve("third", client)
		third.awaitCheckpointAfter(held)
		paused.resume()

		// This time, the first process owns the partition again before the late checkpoint arrives. A fence that compared
		// only the owner would accept it.
		third.stop()
		f.awaitOneRecord(record.KindOwnership, "the paused process claims the partition again")
		require.Equal(t, http.StatusPreconditionFailed, paused.checkpointHeld(held).Status)

		// The rejection does not stall the partition, and no checkpoint in etcd's history has moved back.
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

// Members and clients in different languages use the same records, so they can share one group.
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

// A member stores its start position before it handles an event. Otherwise a client that takes over and defaults to the
// latest event would skip all events since.
func TestTakeover_ResumesAtMemberStartPosition(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()

		f := newFleetAt(t, hubsim.Options{Partitions: 1})
		f.start = "latest"

		// A member starts on an empty partition, and crashes.
		member := f.member()
		f.awaitOneRecord(record.KindCheckpoint, "the member stores its start")
		member.process.Kill()

		// Events arrive before a client takes over. It must handle all of them.
		f.hub.Append("0", 20)
		f.serve("client", client)
		f.verify()
	})
}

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

// awaitOneRecord waits until the group has exactly one record of a kind.
func (f *fleet) awaitOneRecord(kind record.Kind, what string) {
	f.t.Helper()
	require.Eventually(f.t, func() bool { return f.count(kind) == 1 }, awaitTimeout, pollInterval, what)
}

// suspend pauses the client and its gateway, as when their machine is suspended. The gateway's lease then expires.
func (c *consumer) suspend() {
	c.fleet.t.Helper()

	c.signalClient(syscall.SIGSTOP)
	require.NoError(c.fleet.t, c.process.Signal(syscall.SIGSTOP))
}

// resume reverts suspend.
func (c *consumer) resume() {
	c.fleet.t.Helper()

	require.NoError(c.fleet.t, c.process.Signal(syscall.SIGCONT))
	c.signalClient(syscall.SIGCONT)
}
