package consumer

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/validate"
)

func TestOptions_Defaults(t *testing.T) {
	t.Parallel()
	problems := new(validate.Problems)
	filled := (*Options)(nil).withDefaults(1, problems)
	require.NotNil(t, filled.Logger)
	filled.Logger = nil
	require.Equal(t, Options{
		CheckpointInterval: 5 * time.Second, DrainTimeout: 25 * time.Second,
		Concurrency: 1, RetryDelay: time.Second, MaxConsecutiveSkips: 10, CheckpointCount: 10_000, ReadAhead: 1000,
		BufferBytes: 64 << 20,
	}, filled)

	given := &Options{SkipAfter: 3}
	filled = given.withDefaults(20_000, problems)
	require.Equal(t, 20_000, filled.CheckpointCount)
	require.Equal(t, 20_000, filled.ReadAhead)
	require.Equal(t, &Options{SkipAfter: 3}, given)
	require.NoError(t, problems.Err())
}

// numbering returns a stream that states whether its numbers are dense.
func numbering(isDense bool) Stream[int] {
	source := Source{Group: tenure.NewGroup("orders", "billing"), Partitions: balancer.Fixed("0"), Dense: isDense}
	return Poll(source, time.Second, func(context.Context, string, tenure.Position) (Page[int], error) {
		return Page[int]{}, nil
	})
}

func TestNew_BalancesByLoadOnlyIfNumbersAreDense(t *testing.T) {
	t.Parallel()
	lag := func(context.Context, string, tenure.Position) (int64, error) { return 0, nil }
	handler := Each(func(context.Context, Event[int]) error { return nil })

	for name, test := range map[string]struct {
		stream  Stream[int]
		options balancer.Options
		byLoad  bool
	}{
		"dense":             {numbering(true), balancer.Options{Lag: lag}, true},
		"dense without lag": {numbering(true), balancer.Options{}, false},
		"dense, by count":   {numbering(true), balancer.Options{Lag: lag, BalanceBy: balancer.ByCount}, false},
		"sparse":            {numbering(false), balancer.Options{Lag: lag}, false},
		"sparse, by load":   {numbering(false), balancer.Options{Lag: lag, BalanceBy: balancer.ByLoad}, true},
	} {
		c, err := New(etcdtest.NewClient(t, etcdtest.Shared()), test.stream, handler, &Options{Options: test.options})
		require.NoError(t, err, name)
		require.Equal(t, test.byLoad, c.options.BalanceBy == balancer.ByLoad, name)
	}
}

func TestNew_ReportsAllProblems(t *testing.T) {
	t.Parallel()
	requireProblems := func(c *Consumer, err error) func(...string) {
		return func(problems ...string) {
			t.Helper()
			require.Nil(t, c)
			require.ErrorIs(t, err, tenure.ErrInvalidArgument)
			for _, problem := range problems {
				require.ErrorContains(t, err, problem)
			}
		}
	}
	requireProblems(New(nil, nil, Handler[int]{}, &Options{
		DrainTimeout: -1, Concurrency: -1, RetryDelay: -1, SkipAfter: -1, MaxConsecutiveSkips: -1, CheckpointCount: -1,
		ReadAhead: -1, BufferBytes: -1,
	}))("stream is", "handler is", "Options.DrainTimeout is", "Options.Concurrency is", "Options.RetryDelay is",
		"Options.SkipAfter is", "Options.MaxConsecutiveSkips is", "Options.CheckpointCount is", "Options.ReadAhead is",
		"Options.BufferBytes is")

	stream := Poll[int](Source{Group: tenure.NewGroup("orders", "billing"), ChecksGeneration: true}, 0, nil)
	write := func(context.Context, []Event[int]) error { return nil }
	requireProblems(New(nil, stream, Batch(0, -1, write).OnSkip(nil), nil))(
		"stream.Source.Bounds is", "Poll.interval is", "Poll.fetch is",
		"handler.size is", "handler.wait is", "handler.OnSkip is")
	requireProblems(New(nil, stream, Batch(100, 0, write), &Options{ReadAhead: 99}))("at least the batch size")
	requireProblems(New(nil, stream, Each[int](nil), nil))("handler is")

	fetch := func(context.Context, string, tenure.Position) (Page[int], error) { return Page[int]{}, nil }
	requireProblems(New(nil, Poll(Source{}, time.Second, fetch), Batch(1, 0, write), nil))("stream.Source.Partitions is")
}
