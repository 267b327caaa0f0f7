//go:build integration

package exactlyonce

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// dump returns a function that restores the database with pg_restore.
func (w *world) dump() (restore func()) {
	w.t.Helper()
	dump, err := w.server.Dump(w.name)
	require.NoError(w.t, err)
	return func() { assert.NoError(w.t, w.server.Restore(w.name, dump)) }
}

// copyRows returns a function that restores the rows of the record in place, so that nothing else shows it.
func (w *world) copyRows() (restore func()) {
	w.t.Helper()
	w.exec(`create table backup as table tenure_events`)
	return func() {
		w.exec(`update tenure_events e set events = b.events, version = b.version from backup b where b.id = e.id`)
	}
}

// useTwoRows applies events 0 and 1 in different rows. The next call uses that of event 0.
func (p *process) useTwoRows() {
	p.world.t.Helper()
	first := p.hold()
	require.NoError(p.world.t, p.handle(1, 1))
	require.NoError(p.world.t, first())
}

// duringACall calls f while the row that was used last is taken by a call, which is then rolled back.
func (p *process) duringACall(f func()) {
	inCall, proceed := make(chan struct{}), make(chan struct{})
	p.before = func(_ context.Context, _ execute, events []event) error {
		if events[0].Value != 999 {
			return nil
		}
		close(inCall)
		<-proceed
		return errOwn
	}
	var call sync.WaitGroup
	call.Go(func() { assert.ErrorIs(p.world.t, p.handle(999, 999), errOwn) })
	defer call.Wait()
	defer close(proceed)
	<-inCall
	f()
}

// takeLastRow keeps further calls from the row that was used last, as a call that waits for a connection does.
func (p *process) takeLastRow() {
	l := p.pgxLedger()
	l.epoch.free = l.epoch.free[:len(l.epoch.free)-1]
}

func (p *process) pgxLedger() *eventLedger[pgx.Tx, int64] {
	l, ok := p.ledger.(*eventLedger[pgx.Tx, int64])
	require.True(p.world.t, ok)
	return l
}

func TestRecord_ChangedRowRejectsWrites(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		require.NoError(t, a.handle(0, 0))
		restore := w.copyRows()
		require.NoError(t, a.handle(1, 1))
		require.NoError(t, a.ledger.Verify(t.Context()))
		restore()
		for range 2 {
			require.ErrorIs(t, a.handle(2, 2), consumer.ErrLedgerChanged)
		}
		w.requireEffects(2)
		require.Equal(t, []consumer.Range{{From: 0, To: 1}}, a.ledger.Record().Applied, "for the checkpoint")
	})
}

// A row that is unchanged gets no events from memory that another row has lost.
func TestRecord_FillsHolesOnlyWithRecordedEvents(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	a := w.start("a")
	a.useTwoRows()
	const last = 2 * (minSaving + 1)
	a.duringACall(func() {
		for event := int64(3); event < last; event += 2 {
			require.NoError(t, a.handle(event, event))
		}
	})
	restore := w.copyRows()
	require.NoError(t, a.handle(2, last))
	restore()
	a.takeLastRow()
	require.ErrorIs(t, a.handle(last+1, last+1), consumer.ErrLedgerChanged)
}

// After a restore, a call uses a row that is as it was at the backup. Its event must not overtake the lost one.
func TestRestore_EndsEpoch(t *testing.T) {
	t.Parallel()
	pgtest.Shared(t) // skips the test without Postgres
	server, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	for _, backUp := range []func(w *world, address *faultproxy.Proxy) (restore func()){
		func(w *world, _ *faultproxy.Proxy) func() { return w.dump() },
		func(_ *world, address *faultproxy.Proxy) func() {
			restored, err := server.NewCopy()
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, restored.Close()) })
			return func() {
				address.SetTarget(restored.Addr())
				address.Reset()
			}
		},
	} {
		w, address := newWorldOn(t, clients()[0], server), faultproxy.New(t, server.Addr())
		a := w.startAt("a", pgtest.URL(address.Addr(), w.name))
		a.useTwoRows()
		restore := backUp(w, address)
		require.NoError(t, a.handle(2, 2))
		restore()
		a.takeLastRow()

		// A lost connection would end the epoch too. But the pool may replace it before any call of this partition uses it.
		pooled, isPgx := a.pgxLedger().db.driver.(pgxDriver)
		require.True(t, isPgx)
		pooled.pool.Reset()
		require.ErrorIs(t, a.handle(3, 3), consumer.ErrLedgerChanged)
	}
}

// Verify tells lost events from a record that is only in another place, or has another owner.
func TestVerify(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		require.NoError(t, a.ledger.Resume(t.Context(), "", true))
		require.NoError(t, a.ledger.Verify(t.Context()))
		require.NoError(t, a.handle(0, 4))
		epoch := w.number(`select epoch from tenure_stream`)
		require.NoError(t, a.ledger.Verify(t.Context()))
		require.Equal(t, epoch, w.number(`select epoch from tenure_stream`), "it only reads")

		require.NoError(t, w.start("b").handle(5, 5))
		require.NoError(t, a.ledger.Verify(t.Context()))
		w.exec(`vacuum full tenure_events`)
		require.NoError(t, a.handle(0, 6))
		w.requireEffects(7)

		w.exec(`delete from tenure_stream`)
		require.ErrorIs(t, a.ledger.Verify(t.Context()), consumer.ErrLedgerChanged)
	})
}

// The identity survives a restore and deleted rows, but neither new tables nor a new name.
func TestRecord_Identity(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	a := w.start("a")
	identity := func(name string) string {
		l := a.db.eventLedger(name, w.partition("0"), a.apply)
		require.NoError(t, l.Resume(t.Context(), "", true))
		return l.Record().ID + l.Record().Name
	}
	first, restore := identity("effects"), w.dump()
	require.NotEqual(t, first, identity("renamed"))
	require.NoError(t, a.ledger.Resume(t.Context(), "", true))

	w.exec(`truncate tenure_identity`) // as in the middle of a restore that is not one transaction
	err := a.db.eventLedger("effects", w.partition("0"), a.apply).Resume(t.Context(), "", true)
	require.ErrorIs(t, err, errNoIdentity)
	require.True(t, isTransient(err))
	w.exec(Schema)
	require.NotEqual(t, first, identity("effects"))
	require.ErrorIs(t, a.handle(0, 0), consumer.ErrLedgerChanged)

	restore()
	require.Equal(t, first, identity("effects"))
}

// A dump is restored while a consumer runs. Partition 0 gets further events, partition 1 none, and partition 2 had no
// record yet. Then the operator deletes a record with its effects, to have them applied again.
func TestRestore_ConsumerReappliesLostEvents(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		var lengths [3]atomic.Int64
		source := consumer.Source{Group: w.group, Partitions: balancer.Fixed("0", "1", "2")}
		stream := consumer.Poll(source, 10*time.Millisecond,
			func(_ context.Context, id string, after tenure.Position) (consumer.Page[int64], error) {
				partition := int64(id[0] - '0')
				events := span(after.SequenceNumber()+1, lengths[partition].Load()-1)
				for i := range events {
					events[i].Value += 1000 * partition
				}
				return consumer.Page[int64]{Events: events}, nil
			})
		grow := func(to ...int64) {
			var all int
			for i, length := range to {
				lengths[i].Store(length)
				all += int(length)
			}
			require.Eventually(t, func() bool { return w.number(`select count(distinct event) from effects`) == all },
				2*time.Minute, 20*time.Millisecond)
			require.Equal(t, all, w.number(`select count(*) from effects`))
		}
		a := w.start("a")
		consuming, err := consumer.New(w.startEtcd(), stream, a.db.events("effects", 5, a.apply), &consumer.Options{
			Options: balancer.Options{Logger: zap.NewNop(), CheckpointInterval: 200 * time.Millisecond}, Concurrency: 4,
		})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { assert.NoError(t, consuming.Run(ctx)) })

		grow(20, 20, 0)
		restore := w.dump()
		grow(40, 40, 20)
		restore()
		grow(60, 40, 20)
		w.exec(`delete from tenure_stream where partition = '1'; delete from effects where event / 1000 = 1`)
		grow(60, 40, 20)
	})
}

// The backup has only the record of the stream before its recreation. All events of the new stream are lost, although
// that record has the same numbers.
func TestResume_BackupPredatesGeneration(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	a := w.start("a")
	etcd := w.startEtcd()
	first := boundedStream{w.stream(map[string][]event{"0": span(0, 9)}), "first", 9}
	w.consume(etcd, first, a.db.events("effects", 5, a.apply), consumer.Options{}, 10)
	w.exec(`truncate effects`)
	restore := w.dump()

	stream := boundedStream{w.stream(map[string][]event{"0": span(0, 4)}), "second", 4}
	w.consume(etcd, stream, a.db.events("effects", 5, a.apply), consumer.Options{}, 5)

	restore()
	w.consume(etcd, stream, a.db.events("effects", 5, a.apply), consumer.Options{}, 5)
	w.requireEffects(5)
}

// loggedJob runs a job with one part at a time, and returns its log.
func (w *world) loggedJob(etcd *clientv3.Client, step applyStep, parts ...string) *observer.ObservedLogs {
	w.t.Helper()
	core, logs := observer.New(zap.WarnLevel)
	j, err := job.New(etcd, w.group, balancer.Fixed(parts...), w.open().steps("rows", step),
		&job.Options{Options: balancer.Options{Logger: zap.New(core), Capacity: 1}})
	require.NoError(w.t, err)
	require.NoError(w.t, j.Run(w.t.Context()))
	return logs
}

// A dump is restored between two steps. The epoch is still the one in the dump.
func TestRestore_PartResumesFromRestoredCursor(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		part := w.openPart(insertTen)
		w.requireStep(part, "10")
		restore := w.dump()
		w.requireStep(part, "20")
		restore()
		w.requireStep(part, "20")
		w.finish(part)
		w.requireRows(partRows)
	})
}

func TestRestore_JobReportsWhereDatabaseDiffers(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])
	var lose sync.Once
	var restoring sync.WaitGroup
	defer restoring.Wait()
	logs := w.loggedJob(w.startEtcd(), func(ctx context.Context, do execute, part job.Part, at *int) (bool, error) {
		if *at == 20 {
			lose.Do(func() { // The restore waits for this step, and the next step waits for the restore.
				restoring.Go(func() {
					_, err := w.db.ExecContext(ctx, `do $$ begin lock table tenure_part;
						delete from rows where row >= 10; update tenure_part set steps = 1, position = '10'; end $$`)
					assert.NoError(t, err)
				})
				w.awaitLock()
			})
		}
		return insertTen(ctx, do, part, at)
	}, "eu")
	w.requireRows(partRows)
	require.Equal(t, 1, logs.Len())
	require.Equal(t, 1, logs.FilterMessageSnippet("has lost steps").FilterField(zap.Int64("steps", 2)).Len())

	// An etcd without the group is what "tenure group delete" leaves.
	w.exec(`delete from rows`)
	etcd := w.startEtcd()
	told := w.loggedJob(etcd, insertTen, "eu").FilterMessageSnippet("already done in the database").All()
	require.Len(t, told, 1)
	w.requireRows(0)
	_, remedy, _ := strings.Cut(fmt.Sprint(told[0].ContextMap()["remedy"]), ": ")
	w.exec(remedy)
	w.loggedJob(etcd, insertTen, "eu")
	w.requireRows(partRows)
}
