package serve

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	// noticeTime is how long a gateway may take to notice a recreated hub, and to start its wait.
	noticeTime = time.Minute + reopenInterval + time.Second

	// longAfter is later than any wait for a program ends.
	longAfter = 3 * reopenTimeout
)

// supervised is a program whose gateway is its parent.
type supervised struct {
	*program

	running context.Context // canceled when the gateway stops the program
}

func (f *fleet) startSupervised(owner, language string) supervised {
	f.Helper()
	running, stop := context.WithCancelCause(f.ctx)

	return supervised{f.startWith(owner, language, GatewayOptions{StopProgram: stop}), running}
}

// open claims partition 0, and reads some events.
func (p *program) open() {
	p.Helper()
	p.take("0")
	p.starts()
	p.read(0, 3)
}

// readiness returns why the gateway is not ready, or nil.
func (p *program) readiness() error {
	_, err := p.server.Ready()
	return err
}

func (s supervised) requireRunning() {
	s.Helper()
	require.NoError(s, context.Cause(s.running))
	require.NoError(s, s.readiness())
}

func (s supervised) requireStopped() {
	s.Helper()
	require.ErrorIs(s, context.Cause(s.running), ErrHubRecreated)
	require.ErrorContains(s, context.Cause(s.running), testGroup.String())
}

// awaitNotice returns within a second after a gateway has started to wait for its program.
func (f *fleet) awaitNotice() {
	f.Helper()
	for began := time.Now(); f.logs.FilterMessageSnippet("waiting for the program").Len() == 0; pass(time.Second) {
		require.LessOrEqual(f, time.Since(began), noticeTime)
	}
}

func TestRecreatedHub_StopsProgramAfterThreeMinutes(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSupervised("ann", "go")
		p.open()

		// Neither a renewal nor a rejected checkpoint opens a reader.
		recreate()
		f.awaitNotice()
		p.renew()
		p.requireRejected(4)

		pass(3*time.Minute - 2*time.Second)
		p.requireRunning()

		pass(3 * time.Second)
		p.requireStopped()
	})
}

func TestRecreatedHub_ListingEndsWait(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSupervised("ann", "java")
		p.open()

		// The program reopens its partition at the last moment. The new hub has no events yet.
		recreate()
		f.awaitNotice()
		pass(reopenTimeout - 2*time.Second)
		p.starts()

		pass(longAfter)
		p.requireRunning()
	})
}

// .NET never lists the checkpoints. It reads each partition's as it opens it.
func TestRecreatedHub_WaitsForEachPartitionOfDotnet(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSidecar("ann", "net")
		open := func(id string) { p.send("HEAD " + folder + "checkpoint/" + id) }
		p.take("0", "1")
		open("0")
		open("1")

		recreate()
		open("0")
		pass(longAfter)
		require.ErrorIs(f, p.readiness(), ErrHubRecreated)

		open("1")
		require.NoError(f, p.readiness())
	})
}

func TestRecreatedHub_SidecarIsUnreadyUntilListing(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSidecar("ann", "python")
		p.open()

		recreate()
		pass(noticeTime + reopenTimeout)
		require.ErrorIs(f, p.readiness(), ErrHubRecreated)

		// A lost lease does not make the sidecar forget.
		f.links[0].Refuse()
		pass(2 * f.options.TTL)
		f.links[0].Heal()
		pass(time.Minute)
		require.ErrorIs(f, p.readiness(), ErrHubRecreated)

		// The program is restarted.
		p.transport.CloseIdleConnections()
		restarted := p.another("ann-2", accountKey)
		restarted.take("0")
		require.Equal(f, map[string]string{"0": "-1"}, restarted.starts())
		require.NoError(f, p.readiness())
	})
}

// Restarting the sidecar leaves the program's readers in the deleted hub.
func TestRecreatedHub_RestartedSidecarIsUnreadyAgain(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		first := f.startSidecar("ann", "python")
		first.open()

		recreate()
		first.stopGateway()
		second := f.startSidecar("ann", "python")
		second.take("0")

		pass(noticeTime + reopenTimeout)
		require.ErrorIs(f, second.readiness(), ErrHubRecreated)
	})
}

func TestRecreatedHub_SparesProgramThatStartsAfterwards(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		earlier := f.start("ann", "go")
		earlier.open()
		earlier.stopGateway()

		// The stored checkpoint remains the deleted hub's, because the new hub has no events.
		recreate()
		p := f.startSupervised("bob", "go")
		p.take("0")
		p.starts()

		pass(longAfter)
		p.requireRunning()
	})
}

func TestRecreatedHub_SparesProgramsWithoutPartitions(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()

		// One program has released its partition, and one has only listed the checkpoints.
		released := f.startSupervised("ann", "go")
		released.open()
		require.NotNil(f, released.tryClaim("0", "", released.list()["0"].ETag))
		standby := f.startSupervised("bob", "go")
		standby.starts()

		recreate()
		pass(longAfter)
		released.requireRunning()
		standby.requireRunning()
	})
}

func TestRecreatedHub_TakeoverEndsWait(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSupervised("ann", "go")
		p.open()

		// The program sends no request that would tell its gateway of the new owner.
		recreate()
		f.awaitNotice()
		f.start("bob", "go").open()

		pass(longAfter)
		p.requireRunning()
	})
}

func TestRecreatedHub_OtherListingsDoNotCount(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSupervised("ann", "go")
		p.open()

		// The program lists the checkpoints of another group.
		recreate()
		_, err := p.store.ListCheckpoints(f.ctx, "Example:5671", "Orders", "audit", nil)
		require.NoError(f, err)

		// A tool with another SDK uses the same gateway.
		tool := p.another("tool", accountKey)
		tool.language = "python"
		tool.starts()

		pass(noticeTime + reopenTimeout)
		p.requireStopped()
	})
}

func TestRecreatedHub_WaitStartsAgainAfterOutage(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		p := f.startSupervised("ann", "java")
		p.open()

		// Shortly before the wait ends, etcd becomes unreachable. The program could not list the checkpoints now.
		recreate()
		f.awaitNotice()
		pass(reopenTimeout - 2*reopenInterval)
		f.links[0].Refuse()
		pass(longAfter)
		f.links[0].Heal()

		pass(reopenTimeout - time.Second)
		p.requireRunning()

		pass(time.Minute)
		p.requireStopped()
	})
}

// The gateway and its program are suspended together, so the program has had no chance to reopen anything.
func TestRecreatedHub_PauseDoesNotCount(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		recreate := f.withHub()
		var paused atomic.Int64
		clock := f.options.Clock
		f.options.Clock = func() time.Duration { return clock() + time.Duration(paused.Load()) }
		p := f.startSupervised("ann", "java")
		p.open()

		recreate()
		f.awaitNotice()
		pass(reopenTimeout - 2*reopenInterval)
		paused.Store(int64(time.Hour))

		pass(reopenTimeout - time.Second)
		p.requireRunning()
	})
}
