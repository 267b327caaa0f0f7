package balancer

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
)

// startClient starts a member for a client that retries its own work, and returns the runs of its handler.
func (f *fleet) startClient(id string, change ...func(*Options)) (*testMember, <-chan *driver.Run) {
	f.t.Helper()
	runs := make(chan *driver.Run, 10)
	m := f.make(id, Fixed(f.ids...), nil, append(change, handleWith(func(ctx context.Context, run *driver.Run) error {
		runs <- run
		return idleHandler(ctx, nil)
	}))...)
	m.options.Driver.ReportsFailures = true
	m.run()
	return m, runs
}

// handleWith replaces a member's handler with a driver's.
func handleWith(handle func(context.Context, *driver.Run) error) func(*Options) {
	return func(o *Options) { o.Driver.Handle = handle }
}

func progressAt(n int64) func() driver.Progress {
	return func() driver.Progress { return driver.Progress{Position: tenure.At(n)} }
}

func TestDriver_StoresLedgerUntilReset(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		progress := driver.Progress{Position: tenure.At(7).WithOffset("700").WithGeneration("monday")}
		progress.State.Ledger = "v41"
		a, runs := f.startClient("a")
		(<-runs).Mark(func() driver.Progress { return progress })
		a.leave()
		_, runs = f.startClient("b")
		start, err := (<-runs).Start()
		require.NoError(t, err)
		require.Equal(t, progress, start)

		s := f.awaitOwned("b", 1)
		reset := tenure.Checkpoint{Group: f.group, PartitionID: "0", Position: tenure.At(3)}
		require.NoError(t, f.observer.RewriteCheckpoints(soon(t), s, []tenure.Checkpoint{reset},
			&groups.RewriteOptions{TakeAway: true}))
		start, err = (<-runs).Start()
		require.NoError(t, err)
		require.EqualValues(t, 3, start.SequenceNumber())
		require.Empty(t, start.State.Ledger)
	})
}

// The record of failures always names the event that blocks the partition now.
func TestDriver_PublishesBlockingEvent(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var events eventLog
		m, runs := f.startClient("a", recordIn(&events))
		r := <-runs
		awaitEvent := func(n int64) groups.Failure {
			return f.await("the event is published", func(s *groups.Snapshot) bool {
				event := s.Failures["0"].SequenceNumber
				return event != nil && *event == n
			}).Failures["0"]
		}
		awaitNone := func() {
			f.await("no event is published", func(s *groups.Snapshot) bool { return len(s.Failures) == 0 })
		}
		r.Report(driver.FailureReport{Failures: 2, Err: errBroken, Event: tenure.At(7)})
		first := awaitEvent(7)
		r.Report(driver.FailureReport{Failures: 2, Err: errBroken, Event: tenure.At(7)})
		<-time.After(time.Second)
		require.Equal(t, 1, events.count(EventFailed), "it is the same failure")

		r.Report(driver.FailureReport{Failures: 3, Err: errBroken, Event: tenure.At(8)})
		second := awaitEvent(8)
		require.True(t, second.Since.After(first.Since))

		r.Report(driver.FailureReport{Failures: 1, Err: errBroken, Event: tenure.At(9)}) // and its retry is far away
		require.Equal(t, 1, awaitEvent(9).Count)

		r.Report(driver.FailureReport{})
		end := r.Time(driver.Timed{Began: time.Now().Add(-time.Hour), Event: tenure.At(10)})
		long := awaitEvent(10)
		require.Equal(t, groups.Failure{
			PartitionID: "0", OwnerID: "a", Since: long.Since, Seconds: 3200, SequenceNumber: new(int64(10)),
		}, long)
		end()
		awaitNone()

		// The next run succeeds at its first attempt, so it reports nothing.
		r.Report(driver.FailureReport{Failures: 2, Err: errBroken, Event: tenure.At(11)})
		awaitEvent(11)
		r.Abort(tenure.ErrCheckpointConflict)
		next := <-runs
		next.Mark(progressAt(11))
		next.Succeeded()
		succeeded := time.Now()
		awaitNone()
		require.Less(t, time.Since(succeeded), 2*m.timing.worksAfter)
	})
}

func TestDriver_RetryingClientIsNotReady(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		a, runs := f.startClient("a", func(o *Options) { o.StallLimit = time.Second })
		r := <-runs
		r.Report(driver.FailureReport{Failures: 1, Err: errBroken})
		require.NoError(t, r.Store(progressAt(1)), "as for a skipped event")
		f.start("b", idleHandler)
		<-time.After(time.Minute)
		require.ErrorIs(t, a.Ready(), errBroken)
		require.NoError(t, r.Owned.Err(), "the client applies the stall limit")
		require.Equal(t, 1, owners(f.mirror.Snapshot())["a"])
	})
}

func TestDriver_CheckpointIsOverdueWithoutSpace(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		_, runs := f.startClient("a")
		r := <-runs
		f.simulated.SetNoSpace(true)
		r.Mark(progressAt(1))
		require.False(t, r.CheckpointOverdue())
		<-time.After(11 * time.Second)
		require.True(t, r.CheckpointOverdue())
		f.simulated.SetNoSpace(false)
		require.Eventually(t, func() bool { return !r.CheckpointOverdue() }, testTimeout, time.Second)
		f.await("the mark is stored", func(s *groups.Snapshot) bool { return len(s.Checkpoints) == 1 })
	})
}

// A mark must not cover an event whose operations were not applied.
func TestDriver_NoMarkFollowsFailedCheckpoint(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		_, runs := f.startClient("a", func(o *Options) { o.CheckpointInterval = 1000 * time.Hour })
		r := <-runs
		r.Mark(progressAt(7))
		never := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("/missing"), ">", 0)}, nil, nil)
		require.ErrorIs(t, r.Store(progressAt(7), never), tenure.ErrCompareFailed)
		require.Error(t, r.Owned.Err())
		start, err := (<-runs).Start()
		require.NoError(t, err)
		require.Zero(t, start)
	})
}

// A partition is finished while etcd is unreachable. The member records that later, with the last mark, and does not
// run the handler again.
func TestDriver_FinishDuringOutage(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		client, link := f.simulated.Client()
		runs := 0
		m := f.makeWith(client, "a", Fixed(f.ids...), nil, handleWith(func(_ context.Context, run *driver.Run) error {
			runs++
			link.Cut(etcdsim.ToServer)
			run.Mark(progressAt(7))
			run.Finish()
			return nil
		}))
		m.options.Driver.Exhausted = func(context.Context, *groups.Store) (bool, error) { return true, nil }
		m.run()
		f.awaitBalanced(1)
		f.awaitEmpty()
		link.Heal()
		<-m.done
		require.NoError(t, m.err)
		require.Equal(t, 1, runs)
		last := f.await("it is finished", func(s *groups.Snapshot) bool { return s.Checkpoints["0"].State.Finished })
		require.EqualValues(t, 7, last.Checkpoints["0"].Position.SequenceNumber())
	})
}

// awaitCondition waits until the record of partition 0 matches, and returns it. It is zero if there is none.
func (f *fleet) awaitCondition(what string, matches func(groups.Failure) bool) groups.Failure {
	f.t.Helper()
	return f.await(what, func(s *groups.Snapshot) bool { return matches(s.Failures["0"]) }).Failures["0"]
}

func isCleared(f groups.Failure) bool { return f.OwnerID == "" }

func TestDriver_PublishesLimitOfSlowKey(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var events eventLog
		_, runs := f.startClient("a", recordIn(&events))
		r := <-runs
		awaitKey := func(key string) groups.Failure {
			return f.awaitCondition("the key is published", func(f groups.Failure) bool { return f.Key == key })
		}

		// A slow key stops the others. That is no failure.
		r.Report(driver.FailureReport{Limit: groups.LimitSkew, Key: "big"})
		found := awaitKey("big")
		require.Equal(t, groups.LimitSkew, found.Limit)
		require.True(t, found.IsSlow())
		require.Zero(t, events.count(EventFailed))

		// Another key takes its place, and then the limit ends.
		r.Report(driver.FailureReport{Limit: groups.LimitSkew, Key: "bigger"})
		awaitKey("bigger")
		r.Report(driver.FailureReport{})
		f.awaitCondition("the record is deleted", isCleared)

		// A limit also ends with its run, and is not part of what the next run reports.
		r.Report(driver.FailureReport{Limit: groups.LimitBufferBytes, Key: "big"})
		awaitKey("big")
		r.Abort(tenure.ErrCheckpointConflict)
		f.awaitCondition("the record is deleted", isCleared)

		defer (<-runs).Time(driver.Timed{Began: time.Now()})()
		require.Empty(t, f.awaitCondition("a call is slow", groups.Failure.IsSlow).Limit)
	})
}

func TestDriver_SlowCallIsNotBlamedForFailingBatches(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// Batches have failed, and the next one takes long.
		_, runs := f.startClient("a", withoutLog)
		r := <-runs
		r.Report(driver.FailureReport{Failures: 2, Err: errBroken})
		defer r.Time(driver.Timed{Began: time.Now(), Event: tenure.At(7)})()
		<-time.After(time.Minute)

		found := f.mirror.Snapshot().Failures["0"]
		require.Equal(t, 2, found.Count)
		require.Nil(t, found.SequenceNumber)
		require.False(t, found.IsSlow())
	})
}
