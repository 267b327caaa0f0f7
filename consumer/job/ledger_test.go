package job

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
)

// rowsPerPart is the number of steps of a part in a [database].
const rowsPerPart = 3

// database is a destination in memory, with a ledger for each part.
type database struct {
	t                *testing.T
	onStep, onDone   func(part string) error // can fail the call
	opened, closed   tally
	steps, questions tally

	mu   sync.Mutex
	rows map[string]int
}

func newDatabase(t *testing.T) *database {
	t.Helper()
	works := func(string) error { return nil }
	d := &database{t: t, onStep: works, onDone: works, rows: make(map[string]int)}
	t.Cleanup(func() { assert.Equal(t, d.opened.all(), d.closed.all(), "each ledger is closed") })
	return d
}

func (d *database) handler() Handler {
	return WithLedger(func(_ context.Context, part Part) (driver.PartLedger, error) {
		d.opened.add(part.ID)
		return &table{d, part}, nil
	})
}

// add changes the number of a part's rows, and returns it.
func (d *database) add(part string, rows int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rows[part] += rows
	return d.rows[part]
}

type table struct {
	*database

	part Part
}

func (l *table) Step(context.Context) (done bool, progress string, err error) {
	assert.Positive(l.t, l.part.FencingToken)
	l.steps.add(l.part.ID)
	if err := l.onStep(l.part.ID); err != nil {
		return false, "", err
	}
	rows := l.add(l.part.ID, 1)
	return rows == rowsPerPart, strings.Repeat("€", 100*(rows-1)), nil
}

func (l *table) Done(context.Context) (bool, error) {
	assert.Zero(l.t, l.part.FencingToken)
	l.questions.add(l.part.ID)
	return l.add(l.part.ID, 0) == rowsPerPart, l.onDone(l.part.ID)
}

func (*table) Attach(driver.LedgerOwner) {}

func (l *table) Close() error {
	l.closed.add(l.part.ID)
	return nil
}

// One ledger serves all steps of an attempt, and another one the final check.
func TestLedger_IsReopenedAfterFailure(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		d := newDatabase(t)
		d.onStep = func(part string) error {
			if part == "1" && d.steps.all()[part] == 2 {
				panic("damaged")
			}
			return nil
		}
		require.NoError(t, f.start("a", d.handler()).result())
		require.Equal(t, map[string]int{"0": rowsPerPart, "1": rowsPerPart}, d.rows)
		require.Equal(t, map[string]int{"0": 2, "1": 3}, d.opened.all())
		shown := f.await("both parts are done", func(s *groups.Snapshot) bool { return len(s.Controls.Finished) == 2 })
		require.Contains(t, shown.Checkpoints.Get("0").String(), " "+strings.Repeat("€", maxProgress/3)+"…")
	})
}

// The destination is restored from a backup: first while the job runs, and then after its end.
func TestLedger_MissingPartsAreReopened(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fleet) {
		d := newDatabase(t)
		d.onStep = func(part string) error {
			if part == "2" && d.steps.all()[part] == 1 {
				d.add("0", -2)
			}
			return nil
		}
		complete := map[string]int{"0": rowsPerPart, "1": rowsPerPart, "2": rowsPerPart}
		require.NoError(t, f.start("a", d.handler(), parallelism(1)).result())
		require.Equal(t, complete, d.rows)
		require.Equal(t, map[string]int{"0": 5, "1": 3, "2": 3}, d.steps.all())

		d.add("1", -rowsPerPart)
		alone := f.start("a", d.handler())
		require.NoError(t, alone.result())
		require.Equal(t, complete, d.rows)
		require.Equal(t, 1, alone.logged("done in etcd but not in their ledger"))
		require.Zero(t, alone.logged(doneBefore))

		d.add("2", -rowsPerPart)
		for _, p := range []*process{f.start("a", d.handler()), f.start("b", d.handler())} {
			require.NoError(t, p.result())
			require.Equal(t, rowsPerPart, d.add("2", 0))
		}
		require.Equal(t, map[string]int{"0": 5, "1": 6, "2": 6}, d.steps.all())
	})
}

func TestLedger_DoneErrorFailsRun(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		d := newDatabase(t)
		d.onDone = func(part string) error {
			if d.questions.all()[part] <= 5 {
				return tenure.Transient(errBroken)
			}
			return errBroken
		}
		err := f.start("a", d.handler(), maxAttempts(2)).result()
		require.ErrorIs(t, err, errBroken)
		require.EqualError(t, err, "ask the ledger whether part 0 is done: broken")
		require.Equal(t, 7, d.questions.all()["0"])
	})
}

func TestLedger_OpenFailureFailsPart(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		open := func(context.Context, Part) (driver.PartLedger, error) { return nil, errBroken }
		require.Equal(t, map[string]string{"0": "broken"}, f.start("a", WithLedger(open), maxAttempts(2)).failed())
	})
}

func TestLedger_RepeatsNoPartThatWasDoneWithoutIt(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var earlier tally
		require.NoError(t, f.start("a", earlier.handler()).result())

		d := newDatabase(t)
		p := f.start("a", d.handler())
		require.NoError(t, p.result())
		require.Empty(t, d.steps.all())
		require.Equal(t, 1, p.logged("parts were done without a ledger"))
	})
}

func TestLedger_FailsPartThatWasBegunWithoutIt(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fleet) {
		// job.Steps has begun part 0, and an operator has reset part 1.
		f.put("checkpoint/0", `{"offset":"100"}`)
		f.put("checkpoint/1", `{"sequence_number":-1,"reset":true}`)

		d := newDatabase(t)
		failed := f.start("a", d.handler()).failed()
		require.Len(t, failed, 1)
		require.Contains(t, failed["0"], "tenure checkpoint delete "+f.group.String()+" 0")
		require.Equal(t, map[string]int{"1": rowsPerPart, "2": rowsPerPart}, d.steps.all())

		// The earlier handler finishes it from its cursor, as the error advises.
		finish := Steps(func(_ context.Context, _ Part, cursor *int) (bool, error) {
			assert.Equal(t, 100, *cursor)
			return true, nil
		})
		require.NoError(t, f.start("a", finish).result())
		require.NoError(t, f.start("a", d.handler()).result())
		require.Zero(t, d.steps.all()["0"])
	})
}
