package job

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

const doneBefore = "all parts were already done"

// Each part is done once, and all processes return when the job is done. A process that joins later logs that it has
// nothing to do, until a checkpoint is reset.
func TestRun_CompletesEachPartOnce(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, f *fleet) {
		var count tally
		proceed := make(chan struct{})
		do := Whole(func(ctx context.Context, part Part) error {
			assert.Equal(t, f.group, part.Group)
			assert.Positive(t, part.FencingToken)
			select {
			case <-proceed:
			case <-ctx.Done():
			}
			count.add(part.ID)
			return nil
		})
		both := []*process{f.start("a", do, parallelism(3)), f.start("b", do, parallelism(3))}
		f.awaitOwned(6)
		close(proceed)
		for _, p := range both {
			require.NoError(t, p.result())
			require.Zero(t, p.logged(doneBefore))
		}
		late := f.start("late", do)
		require.NoError(t, late.result())
		require.Equal(t, 1, late.logged(doneBefore))
		require.Zero(t, late.logs.FilterLevelExact(zap.WarnLevel).Len(), "a recurring job often has nothing to do")
		require.Equal(t, once(f.ids...), count.all())
		require.True(t, f.awaitOwned(0).Checkpoints.Get("0").State.Finished)

		f.reset("5", `{"sequence_number":3}`)
		again := f.start("again", do)
		require.NoError(t, again.result())
		require.Equal(t, 2, count.all()["5"])
		require.Zero(t, again.logged(doneBefore))
	}
	t.Run("simulated", func(t *testing.T) { run(t, 6, test) })
	t.Run("real", func(t *testing.T) { runReal(t, 6, test) })
}

func TestRun_LogsOneLinePerPart(t *testing.T) {
	const parts, startAndStop = 5, 7

	run(t, parts, func(t *testing.T, f *fleet) {
		var count tally
		p := f.start("a", count.handler(), parallelism(1))

		require.NoError(t, p.result())
		require.Equal(t, parts, p.logged("part done"))
		require.LessOrEqual(t, p.logs.Len(), parts+startAndStop)
	})
}

// The debug log gives the reason for a new plan.
func TestRun_LogsReasonsForPlans(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		debug, logs := observer.New(zap.DebugLevel)
		p := f.start("a", Whole(func(ctx context.Context, _ Part) error {
			return work(ctx, 2*time.Second) // The planner sees that the part has begun.
		}), func(o *Options) { o.Logger = zap.New(debug) })
		require.NoError(t, p.result())
		planned := logs.FilterMessage("planned").All()
		require.Equal(t, "a partition is finished", planned[len(planned)-1].ContextMap()["reason"])
	})
}

// A part does not move while its handler runs, even if an idle process joins.
func TestRun_DoesNotRebalanceRunningParts(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		first := f.start("a", Steps(func(ctx context.Context, _ Part, n *int) (bool, error) {
			*n++
			return *n == 60, work(ctx, time.Second)
		}), parallelism(4))
		f.awaitOwned(4)
		var moved tally
		second := f.start("b", moved.handler())
		f.await("the planner has made an assignment for b", func(s *groups.Snapshot) bool {
			_, planned := s.Assignments["b"]
			return planned && len(s.Controls.Finished) == 0
		})
		require.NoError(t, first.result())
		require.NoError(t, second.result())
		require.Empty(t, moved.all())
	})
}

// A query for the parts of a job finds none.
func TestRun_SucceedsWithoutParts(t *testing.T) {
	run(t, 0, func(t *testing.T, f *fleet) {
		var count tally
		p := f.start("a", count.handler())
		require.NoError(t, p.result())
		require.Zero(t, p.logged(doneBefore))

		split := func(context.Context) ([]string, error) { return strings.Split("", ","), nil }
		err := f.startWith(f.connect(), "b", split, count.handler()).result()
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		require.ErrorContains(t, err, `partitions[0] is ""`)

		err = f.startWith(f.connect(), "c", balancer.Fixed("a.csv", "M\xe4rz.csv"), count.handler()).result()
		require.ErrorContains(t, err, "valid UTF-8")
	})
}

// The last part adds another one. The source is called again before the job ends.
func TestRun_IncludesPartAddedAtEnd(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var parts atomic.Pointer[[]string]
		parts.Store(&f.ids)
		var count tally
		p := f.startWith(f.connect(), "a", func(context.Context) ([]string, error) { return *parts.Load(), nil },
			Whole(func(_ context.Context, part Part) error {
				count.add(part.ID)
				parts.Store(&[]string{"0", "1"})
				return nil
			}))
		require.NoError(t, p.result())
		require.Equal(t, once("0", "1"), count.all())
	})
}

// The source lists the parts that no process has begun. Those that are in progress are still done.
func TestRun_FinishesUnlistedPartsInProgress(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var mu sync.Mutex
		pending := []string{"0", "1"}
		source := func(context.Context) ([]string, error) {
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(pending), nil
		}
		var count tally
		p := f.startWith(f.connect(), "a", source, Steps(func(ctx context.Context, part Part, n *int) (bool, error) {
			mu.Lock()
			pending = slices.DeleteFunc(pending, func(id string) bool { return id == part.ID })
			mu.Unlock()
			*n++
			count.add(part.ID)
			return *n == 10, work(ctx, time.Second)
		}), func(o *Options) { o.SourceInterval = 100 * time.Millisecond })
		require.NoError(t, p.result())
		require.Equal(t, map[string]int{"0": 10, "1": 10}, count.all())
	})
}

// A job is run again with an additional part, which is done before Run returns. One part runs at a time, in byte order.
func TestRun_RerunCompletesAddedParts(t *testing.T) {
	run(t, 0, func(t *testing.T, f *fleet) {
		var order []string
		var running atomic.Int32
		do := Whole(func(ctx context.Context, part Part) error {
			assert.EqualValues(t, 1, running.Add(1))
			defer running.Add(-1)
			order = append(order, part.ID)
			return work(ctx, time.Second)
		})
		for _, more := range [][]string{{"us", "eu", "9", "10"}, {"asia"}} {
			f.ids = append(f.ids, more...)
			p := f.start("run", do, parallelism(1))
			require.NoError(t, p.result())
			require.Zero(t, p.logged(doneBefore))
		}
		require.Equal(t, []string{"10", "9", "eu", "us", "asia"}, order)
	})
}

func TestNew_ReportsAllProblems(t *testing.T) {
	t.Parallel()
	options := &Options{MaxAttempts: -1, RetryDelay: -1}
	options.Capacity, options.Weight = -1, -1
	_, err := New(nil, tenure.NewGroup("a", "b"), nil, Whole(nil), options)
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for _, field := range []string{
		"Options.Capacity is", "Options.MaxAttempts is", "Options.RetryDelay is", "Options.Weight is", "parts is",
		"handler is",
	} {
		require.ErrorContains(t, err, field)
	}
}

// A process whose calls all fail is not ready, so a rollout of it stops.
func TestReady_AfterCallSucceeds(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var fixed atomic.Bool
		p := f.start("a", Steps(func(ctx context.Context, _ Part, _ *int) (bool, error) {
			if !fixed.Load() {
				return false, tenure.Transient(errBroken)
			}
			return false, work(ctx, time.Second)
		}))
		require.NotNil(t, p.Metrics())
		f.await("the part keeps failing", func(s *groups.Snapshot) bool { return s.Failures["0"].Count >= 8 })
		require.Error(t, p.Ready())
		require.NoError(t, p.Alive(t.Context()))
		fixed.Store(true)
		f.await("the part works", func(s *groups.Snapshot) bool {
			return s.Checkpoints.Len() == 1 && len(s.Failures) == 0
		})
		require.NoError(t, p.Ready())
	})
}

func TestMetrics_CountPartsAndCalls(t *testing.T) {
	run(t, 5, func(t *testing.T, f *fleet) {
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			if part.ID == "1" {
				return errBroken
			}

			return nil
		}), maxAttempts(3))
		require.Len(t, p.failed(), 1)

		of := `{group="` + f.group.String() + `"`
		require.Subset(t, testkit.ReadMetrics(t, p.Metrics()), map[string]int{
			"tenure_parts_total" + of + `,outcome="done"}`:    4,
			"tenure_parts_total" + of + `,outcome="retried"}`: 2,
			"tenure_parts_total" + of + `,outcome="failed"}`:  1,
			"tenure_handler_call_duration_seconds" + of + "}": 7,
		})
	})
}
