package balancer

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/network"
)

// Lookups and delivered requests cost etcd nothing. The directory only checks its watch, every 5 s.
func TestDirectory_EtcdRequestsDoNotGrowWithUse(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.putOwner("0", "a")
		d := f.openObservedDirectory()
		require.EqualValues(t, 1, d.requests.Swap(0), "the first read")

		// The directory is used ten times a second, for 21 s.
		for range 210 {
			d.Owner("missing")
			require.NoError(t, d.Do(t.Context(), "0", acceptedBy("a")))
			<-time.After(100 * time.Millisecond)
		}

		require.EqualValues(t, 4, d.requests.Load())
		require.Empty(t, d.warnings.All(), "a watch that works is not replaced")
	})
}

// Calls that wait share one read each second. Otherwise they would overload etcd when a member dies.
func TestDirectory_EtcdRequestsDoNotGrowWithWaitingCalls(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.putOwner("0", "a")
		d := f.openObservedDirectory()
		d.requests.Store(0)

		// Twenty calls wait for ten seconds.
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		var calls sync.WaitGroup
		for _, id := range numbered(20) {
			calls.Go(func() { _ = d.Do(ctx, id, alwaysRejected) })
		}

		// Meanwhile an ownership keeps changing, so a read may find a change before the watch delivers it.
		for ctx.Err() == nil {
			f.putOwner("0", "a")
			<-time.After(30 * time.Millisecond)
		}
		calls.Wait()

		require.InDelta(t, 10, d.requests.Load(), 1)
		require.Empty(t, d.warnings.All(), "a watch that works is not replaced")
	})
}

// If the changes that a directory has missed are compacted, it reads everything again, and forgets what is gone.
func TestDirectory_CatchesUpAfterCompaction(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.putOwner("0", "a")
		f.putOwner("1", "a")
		client, link := f.simulated.Client()
		d := f.openDirectory(client)

		// While the directory is disconnected, the owners change, and etcd compacts its history.
		link.Refuse()
		_, err := f.client.Delete(soon(t), f.key("ownership", "1"))
		require.NoError(t, err)
		f.putOwner("0", "b")
		f.putOwner("2", "b")
		f.simulated.Compact()

		// The directory serves its last known state.
		<-time.After(10 * time.Second)
		require.NoError(t, d.Do(soon(t), "1", acceptedBy("a")))

		// It reconnects, and learns of both the new owner and the deletion.
		link.Heal()
		healed := time.Now()
		d.awaitOwner("0", "b")
		d.awaitUnowned("1")
		require.Less(t, time.Since(healed), 5*time.Second)
	})
}

// A watch can stall without an error. A rejected request makes the directory compare that ownership with etcd.
func TestDirectory_DetectsSilentWatchWhenRequestIsRejected(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		d := f.openDirectoryWithSilentWatch()
		silenced := time.Now()

		// The partition moves, so its former owner rejects the request.
		f.putOwner("0", "b")
		require.NoError(t, d.Do(soon(t), "0", acceptedBy("b")))
		require.Less(t, time.Since(silenced), 3*time.Second)
	})
}

// A request for an unknown partition fails, but makes the directory compare its list of partitions with etcd.
func TestDirectory_DetectsSilentWatchWhenPartitionIsUnknown(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		d := f.openDirectoryWithSilentWatch()
		silenced := time.Now()

		// The group gets a partition, of which the directory hears nothing.
		f.put("control", "partitions", `{"partitions":["0","1"]}`)
		f.putOwner("1", "b")
		require.ErrorIs(t, d.Do(soon(t), "1", acceptedBy("b")), ErrUnknownPartition)

		d.awaitOwner("1", "b")
		require.Less(t, time.Since(silenced), 3*time.Second)
	})
}

// Every 5 s, a directory compares the planner's record with etcd, and each plan changes that record.
func TestDirectory_DetectsSilentWatchAfterRebalance(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		d := f.openDirectoryWithSilentWatch()
		silenced := time.Now()

		// A member joins, and is assigned a new partition. No request is sent.
		f.put("control", "partitions", `{"partitions":["0","1"]}`)
		f.start("b", idleHandler)

		d.awaitOwner("1", "b")
		require.Less(t, time.Since(silenced), 7*time.Second)
	})
}

// Even without a request or a plan, a directory is stale for little more than a minute.
func TestDirectory_DetectsSilentWatchWithoutHint(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		d := f.openDirectoryWithSilentWatch()
		silenced := time.Now()

		f.putOwner("0", "b")

		d.awaitOwner("0", "b")
		require.Less(t, time.Since(silenced), 70*time.Second)
	})
}

// An etcd that is restored without --bump-revision accepts the resumed watch, and sends nothing until it has reached
// the old revision.
func TestDirectory_FollowsRestoreToLowerRevision(t *testing.T) {
	t.Parallel()

	// A second etcd, with fewer revisions and other owners, stands in for the restored one.
	originalEtcd := etcdtest.Start(t)
	original := newFleet(t, originalEtcd.Endpoints(), 0)
	for _, id := range numbered(10) {
		original.putOwner(id, "a")
	}

	restoredEtcd := etcdtest.Start(t)
	restored := newFleet(t, restoredEtcd.Endpoints(), 0)
	want := restored.putOwner("9", "b")

	// The directory reads the first etcd, and then reconnects to the second.
	proxy := faultproxy.New(t, originalEtcd.Node(0).Address())
	d := original.openDirectory(etcdtest.NewClient(t, []string{proxy.Addr()}, network.FastReconnect))
	proxy.SetTarget(restoredEtcd.Node(0).Address())
	proxy.Reset()

	// A rejected request makes it replace all that it knows.
	require.NoError(t, d.Do(soon(t), "9", acceptedBy("b")))
	d.requireOwner("9", want)
	d.requireUnowned("0")

	// It follows later changes too.
	restored.putOwner("0", "c")
	d.awaitOwner("0", "c")
}

// openDirectoryWithSilentWatch returns a directory that knows only partition 0, with the owner a. From now on, its
// watch delivers nothing.
func (f *fleet) openDirectoryWithSilentWatch() testDirectory {
	f.t.Helper()
	f.put("control", "partitions", `{"partitions":["0"]}`)
	f.putOwner("0", "a")

	client, link := f.simulated.Client()
	d := f.openDirectory(client)
	link.SilenceWatches()

	return d
}

// observedDirectory is a directory whose warnings and unary requests to etcd are recorded.
type observedDirectory struct {
	testDirectory

	requests atomic.Int64
	warnings *observer.ObservedLogs
}

func (f *fleet) openObservedDirectory() *observedDirectory {
	f.t.Helper()
	core, warnings := observer.New(zap.WarnLevel)
	d := &observedDirectory{warnings: warnings}

	client := f.connect(beforeEachRequest(func(any) error {
		d.requests.Add(1)
		return nil
	}))
	d.testDirectory = f.openDirectoryWithLog(client, zap.New(core))

	return d
}
