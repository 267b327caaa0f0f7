package consumer_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	marks "github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

const rewinding = "rewinding"

// consume runs a consumer until its checkpoint no longer changes, and stops it.
func (db *database) consume(s consumer.Stream[int64], o options) {
	db.t.Helper()
	p := db.start(s, db.handler(), o)
	for last := (stored{SequenceNumber: -2}); last != db.checkpoint(); pass(12 * time.Second) {
		last = db.checkpoint()
	}
	require.NoError(db.t, p.stop())
}

// forgetSkipped is "tenure event forget".
func (w *world) forgetSkipped() {
	w.t.Helper()
	records := w.operator()
	events, err := records.ListSkipped(w.ctx, group)
	require.NoError(w.t, err)
	require.NoError(w.t, records.ForgetSkipped(w.ctx, events...))
}

// The record is behind the checkpoint for many reasons other than a restore.
func TestRewind_OnlyAfterRestore(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		w.rewrite(9) // The group had another handler.
		db.reject(19)
		db.consume(backlog(20), options{SkipAfter: 1})
		require.Len(t, w.logged("record is empty"), 1)
		db.reject()
		db.consume(backlog(20), options{})
		w.reset(tenure.At(29))
		db.consume(backlog(30), options{})
		db.consume(backlog(32), options{})
		require.Equal(t, []int64{10, 11, 12, 13, 14, 15, 16, 17, 18, 30, 31}, w.handled())
		require.Empty(t, w.logged(rewinding))
		require.Zero(t, db.open)
	})
}

// The database is restored while no consumer runs. The rewind is stored before the first call.
func TestRewind_IsStoredBeforeFirstCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.consume(backlog(10), options{})
		restore := db.backup()
		db.reject(20)
		db.consume(backlog(30, keys(30)), options{Concurrency: 4})
		require.Equal(t, []seqset.Range{{From: 21, To: 29}}, w.checkpoint().handledAhead())

		restore()
		db.reject()
		var first sync.Once
		db.before = func(call string) error {
			if call == "Apply" {
				first.Do(func() {
					assert.Equal(t, int64(9), w.checkpoint().SequenceNumber)
					assert.Empty(t, w.checkpoint().Ahead)
				})
			}
			return nil
		}
		db.consume(backlog(30), options{})
		require.Equal(t, upTo(30), db.effects())
		require.Len(t, w.logged(rewinding), 1)
		fields := w.logged(rewinding)[0].ContextMap()
		require.Equal(t, []any{int64(19), int64(9), int64(19)},
			[]any{fields["checkpoint"], fields["rewound_to"], fields["events"]})
		mark, _ := marks.Decode(w.checkpoint().Ledger)
		require.NotZero(t, mark.Rewound, "for the doctor")
	})
}

// The database lacks only events that were processed ahead of the checkpoint.
func TestRewind_ReappliesEventsAheadOfCheckpoint(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()
		w.rewrite(-1)
		db.reject(0)
		db.consume(backlog(10, keys(10)), options{Concurrency: 4})
		require.Equal(t, []seqset.Range{{From: 1, To: 9}}, w.checkpoint().handledAhead())
		restore()
		db.reject()
		db.consume(backlog(10), options{})
		require.Equal(t, upTo(10), db.effects())
	})
}

// Between the backup and the restore, events are skipped, one of them is applied by a reset, and another reset passes
// events. The database ends as it was before the restore.
func TestRewind_KeepsSkipsAndResets(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.reject(3, 5, 15)
		db.consume(backlog(10), options{SkipAfter: 1})
		restore := db.backup()
		db.reject(3, 15)
		w.reset(tenure.At(4))
		db.consume(backlog(20), options{SkipAfter: 1})
		w.forgetSkipped()
		db.reject()
		for _, events := range []int64{5000, 5010} { // At first, nothing follows the reset.
			if events == 5000 {
				w.reset(tenure.At(4999))
			}
			db.consume(backlog(events), options{})
			want := db.effects()
			require.Equal(t, upTo(20, 3, 15), want[:18])
			require.Len(t, want, 18+int(events)-5000)
			restore()
			db.consume(backlog(events), options{})
			require.Equal(t, want, db.effects())
		}

		// If the stream was restored too, event 15 and those of the reset are new ones.
		fields := w.logged(rewinding)[0].ContextMap()
		require.EqualValues(t, 1+4980, fields["passed"])
		require.Contains(t, fields["remedy"], "--to sequence:4")
	})
}

// The summary does not list that many skipped events, so the consumer finds them in etcd.
func TestRewind_KeepsManySkipsFromBeforeBackup(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const events = 3*marks.MaxHoles + 1
		db := newDatabase(w)
		db.rejects = func(n int64) bool { return n%2 == 1 }
		db.consume(backlog(events), options{SkipAfter: 1})
		require.Less(t, len(w.checkpoint().Ledger), 8*marks.MaxHoles)

		restore := db.backup()
		db.reject()
		db.consume(backlog(events+10), options{})
		want := db.effects()

		restore()
		db.consume(backlog(events+10), options{})
		require.Equal(t, want, db.effects())
	})
}

// An operator resets the checkpoint after a restore, before a consumer has noticed it.
func TestRewind_SurvivesReset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()
		db.consume(backlog(10), options{})

		restore()
		w.reset(tenure.At(14))

		db.consume(backlog(17), options{})
		require.Equal(t, upTo(17, 10, 11, 12, 13, 14), db.effects())
	})
}

// The stream is in the same database. The backup has the events up to 7, of which those up to 4 were applied.
func TestRewind_SurvivesTruncate(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.consume(newTopic("a", 0, 4), options{})
		restore := db.backup()
		db.consume(newTopic("a", 0, 19), options{})

		restore()
		w.truncate(7)

		db.consume(newTopic("a", 0, 9), options{})
		require.Equal(t, upTo(10), db.effects())
		require.EqualValues(t, 3, w.logged(rewinding)[0].ContextMap()["events"])
	})
}

func TestRewind_NotForForgottenEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.consume(newTopic("a", 0, 19), options{})

		w.truncate(7)

		db.consume(newTopic("a", 0, 9), options{})
		require.Empty(t, w.logged(rewinding))
	})
}

// A record with another identity may be new although the effects are there, so a rewind could apply them twice. If they
// are not there, continuing at the checkpoint would lose them.
func TestRewind_NotForMissingRecord(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		right, empty := newDatabase(w), newDatabase(w)
		empty.id = "another"
		right.consume(backlog(10), options{})

		// A release has the URL of another database.
		empty.refusal(backlog(12))
		require.Empty(t, empty.effects())

		// Its rollback needs no operator.
		right.consume(backlog(12), options{})
		require.Equal(t, upTo(12), right.effects())
		require.Empty(t, w.logged(rewinding))
	})
}

// refusal runs a consumer that must refuse the database, and returns the error that an operator sees.
func (db *database) refusal(s consumer.Stream[int64]) string {
	db.t.Helper()

	before := db.checkpoint()
	p := db.start(s, db.handler(), options{})
	db.await("the partition keeps failing", func() bool { return db.report().Count >= 2 })
	text := db.report().Error

	require.NoError(db.t, p.stop())
	require.Contains(db.t, text, "the database has no record")
	require.Equal(db.t, before, db.checkpoint())

	return text
}

func TestResume_ResetFillsNewDatabase(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old, empty := newDatabase(w), newDatabase(w)
		empty.id = "another"
		old.consume(backlog(10), options{})

		require.Contains(t, empty.refusal(backlog(12)), "--to earliest --force")
		w.reset(tenure.Earliest())

		// Nothing is missing, so the doctor has nothing to report.
		empty.consume(backlog(12), options{})
		require.Equal(t, upTo(12), empty.effects())

		mark, _ := marks.Decode(w.checkpoint().Ledger)
		require.Zero(t, mark.Missing)
	})
}

func TestResume_ResetAcceptsCopyWithoutRecord(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old, copied, empty := newDatabase(w), newDatabase(w), newDatabase(w)
		copied.id = "copy"
		empty.id = "empty"
		old.consume(backlog(10), options{})

		// The operator follows the advice for a database that has the effects.
		w.resetAsAdvised(copied.refusal(backlog(10)))
		copied.consume(backlog(10), options{})
		require.Len(t, w.logged("record is missing"), 1)

		// That accepts no further database, although the copy has yet to record an event.
		empty.refusal(backlog(12))

		copied.consume(backlog(12), options{})
		require.Equal(t, []int64{10, 11}, copied.effects())
	})
}

// An operator accepts one empty database after another, and then restores the backup after all.
func TestRewind_WhenRecordReturns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.consume(backlog(6), options{})
		restore := db.backup()
		db.reject(8, 11)
		db.consume(backlog(10), options{SkipAfter: 1})
		for i, events := range []int64{10, 10, 13, 13, 15, 15} {
			db.id, db.applied = strconv.Itoa(i), make(map[int64]bool)
			w.reset(tenure.At(w.checkpoint().SequenceNumber))
			db.consume(backlog(events), options{SkipAfter: 1})
		}
		restore()
		db.consume(backlog(16), options{SkipAfter: 1})
		require.Equal(t, upTo(16, 8, 11), db.effects())
		mark, _ := marks.Decode(w.checkpoint().Ledger)
		require.Zero(t, mark.Missing)
		require.Empty(t, mark.Former)
	})
}

// A rollout moves a partition back and forth between two databases. The new one was created when the effects already
// existed, and an operator accepts it each time.
func TestRewind_AlternatingRecordsRepeatNoEffects(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old, next := newDatabase(w), newDatabase(w)
		next.id = "copy"

		old.consume(backlog(2), options{})
		w.reset(tenure.At(1))
		next.consume(backlog(4), options{})
		old.consume(backlog(6), options{})
		w.reset(tenure.At(5))
		next.consume(backlog(8), options{})

		require.Equal(t, upTo(6), old.effects())
		require.Equal(t, []int64{2, 3, 6, 7}, next.effects())
	})
}

func TestRewind_WarnsIfItUndoesResetToOffset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()
		db.consume(backlog(4), options{})

		restore()
		w.reset(tenure.AtOffset("400"))

		db.consume(withOffsets(backlog(4)), options{})
		require.Equal(t, upTo(4), db.effects())
		require.Len(t, w.logged("undoes a reset"), 1)
	})
}

// An import leaves no summary. The next start stores a new one, even if no event arrives.
func TestResume_RestoreAfterImportIsNoticedWhileIdle(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.consume(newTopic("a", 0, 2), options{})
		restore := db.backup()
		db.consume(newTopic("a", 0, 8), options{})

		w.rewrite(8)
		db.consume(newTopic("a", 0, 8), options{})
		restore()

		db.consume(newTopic("a", 0, 11), options{})
		require.Equal(t, upTo(12), db.effects())
	})
}

// The group has started on a database without events, and has then run against another one for a while.
func TestRewind_WhenEmptyRecordReturns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.consume(newTopic("a", 0, -1), options{})
		restore := db.backup()

		db.id = "another"
		db.consume(newTopic("a", 0, 9), options{})

		restore()
		db.consume(newTopic("a", 0, 9), options{})
		require.Equal(t, upTo(10), db.effects())
	})
}

func TestRewind_ReportsExpiredLostEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()
		db.consume(backlog(10), options{})
		restore()
		rest := numbered(7, 8, 9)
		rest.Expired = 7
		db.consume(pages(rest), options{})
		require.Equal(t, []int64{7, 8, 9}, db.effects())
		require.Equal(t, int64(7), w.logged("have expired")[0].ContextMap()["events"])
	})
}

// A stream that filters has checkpoints between its events. A move must not leave a hole in the record.
func TestLedger_MovesInGapsLeaveNoHoles(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		for _, end := range []int64{15, 17, 35, 55} {
			db.consume(consumer.Poll(onePartition(), time.Second,
				func(_ context.Context, _ string, after tenure.Position) (page, error) {
					next := min(after.SequenceNumber()+1, end)
					if next%10 == 0 {
						return numbered(next), nil
					}
					return page{End: tenure.At(min(next/10*10+9, end))}, nil
				}), options{})
		}
		require.Equal(t, []int64{0, 10, 20, 30, 40, 50}, db.effects())
		require.Len(t, db.applied, 51)
	})
}

// The stream is restored with the ledger, and has grown again before any member looks. So its events 7 and 11 are not
// the ones that were skipped. Event 2 is, because the backup has later ones.
func TestRewind_RepeatsSkipsSinceBackup(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		db.reject(2, 7, 11)
		db.consume(backlog(5), options{SkipAfter: 1})
		restore := db.backup()
		db.consume(backlog(12), options{SkipAfter: 1})

		db.reject()
		restore()

		db.consume(backlog(14), options{})
		require.Equal(t, upTo(14, 2), db.effects())
		require.Equal(t, []int64{2}, w.skipped())
	})
}

// A relay deletes each row in the transaction that applies it, and crashes before its checkpoint.
func TestLedger_AppliedEventsDoNotExpire(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		s := newTopic("a", 0, 19)
		first := w.start(s, db.handler(), options{CheckpointInterval: time.Hour})
		db.awaitAll(20)
		first.crash()

		// Three more rows are deleted by mistake.
		s.set("a", 23, 24)

		second := w.start(s, db.handler(), options{})
		w.awaitHandled(22)
		require.Equal(t, 3, second.expired(t))
	})
}

func TestRewind_AdviceSkipsNoLostEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// At the time of the backup, event 3 fails, and other keys have passed it.
		db := newDatabase(w)
		db.reject(3)
		db.consume(backlog(10, keys(10)), options{Concurrency: 4})
		restore := db.backup()

		// It succeeds later, and a reset passes the events 10 to 14.
		db.reject()
		db.consume(backlog(10), options{})
		w.reset(tenure.At(14))

		// After the restore it fails as before, and the operator does what the warning says.
		restore()
		db.reject(3)
		db.consume(backlog(15), options{})
		w.resetAsAdvised(fmt.Sprint(w.logged(rewinding)[0].ContextMap()["remedy"]))

		db.reject()
		db.consume(backlog(15), options{})
		require.Equal(t, upTo(15), db.effects())
	})
}
