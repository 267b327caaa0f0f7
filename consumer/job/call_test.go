package job

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/groups"
)

const stallLimit = 3 * time.Second

func withStallLimit(o *Options) { o.StallLimit = stallLimit }

// This is the table of the package documentation.
func TestErrors_ClassDecidesAboutRetry(t *testing.T) {
	t.Parallel()

	returns := func(errs ...error) func(context.Context) error {
		return func(context.Context) error { return errors.Join(errs...) }
	}
	late := func(err error) func(context.Context) error {
		return func(ctx context.Context) error {
			<-ctx.Done()
			return err
		}
	}

	transient := tenure.Transient(errBroken)
	permanent := tenure.Permanent(errBroken)
	minute := tenure.RetryAfter(time.Minute, errBroken)
	long := tenure.RetryAfter(10*time.Minute, errBroken)

	// The attempts that the calls see. The part has two, and its fourth call would succeed.
	counts := []int{1, 2}
	isFree := []int{1, 1, 1, 1}
	isFinal := []int{1}

	for name, row := range map[string]struct {
		fail     func(context.Context) error
		attempts []int
		delay    time.Duration
	}{
		"unmarked":   {fail: returns(errBroken), attempts: counts},
		"panic":      {fail: func(context.Context) error { panic(transient) }, attempts: counts},
		"Transient":  {fail: returns(transient), attempts: isFree},
		"RetryAfter": {fail: returns(minute), attempts: isFree, delay: time.Minute},
		"Permanent":  {fail: returns(permanent), attempts: isFinal},

		"Permanent and Transient": {fail: returns(permanent, transient), attempts: isFree},
		"Transient and Permanent": {fail: returns(transient, permanent), attempts: isFree},
		"Permanent and unmarked":  {fail: returns(permanent, errBroken), attempts: counts},
		"unmarked and Permanent":  {fail: returns(errBroken, permanent), attempts: counts},
		"Permanent twice":         {fail: returns(permanent, permanent), attempts: isFinal},
		"short and long delay":    {fail: returns(minute, long), attempts: isFree, delay: 10 * time.Minute},
		"long and short delay":    {fail: returns(long, minute), attempts: isFree, delay: 10 * time.Minute},

		"late nil":        {fail: late(nil), attempts: counts},
		"late unmarked":   {fail: late(errBroken), attempts: counts},
		"late Transient":  {fail: late(transient), attempts: isFree},
		"late RetryAfter": {fail: late(minute), attempts: isFree, delay: time.Minute},
		"late Permanent":  {fail: late(permanent), attempts: isFinal},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				var attempts []int
				var due time.Time
				p := f.start("a", Whole(func(ctx context.Context, part Part) error {
					assert.False(t, time.Now().Before(due), "the retry is early")
					attempts = append(attempts, part.Attempt)
					if len(attempts) == len(isFree) {
						return nil
					}

					defer func() { due = time.Now().Add(row.delay) }()
					return row.fail(ctx)
				}), maxAttempts(2), withStallLimit)

				err := p.result()
				require.Equal(t, row.attempts, attempts)
				require.Equal(t, len(attempts) == len(isFree), err == nil, "%v", err)
			})
		})
	}
}

func TestStallLimit_EndsOnlyItsCall(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		// The first call runs until its deadline, and takes most of the grace to return.
		var tokens []int64
		p := f.start("a", Whole(func(ctx context.Context, part Part) error {
			deadline, _ := ctx.Deadline()
			assert.Equal(t, stallLimit, time.Until(deadline))

			if tokens = append(tokens, part.FencingToken); len(tokens) == 1 {
				<-ctx.Done()
				<-time.After(stall.Grace - time.Second)
			}

			return nil
		}), withStallLimit)

		// The retry belongs to the same run and claim.
		require.NoError(t, p.result())
		require.Equal(t, []int64{tokens[0], tokens[0]}, tokens)
		require.Equal(t, 1, p.logged("part failed"))
		require.Zero(t, p.logged("handler failed"))
	})
}

func TestStallLimit_OverdueCallCountsWhateverItReturns(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		p := f.start("a", Whole(func(context.Context, Part) error {
			<-time.After(stallLimit + stall.Grace + time.Second)
			return tenure.Transient(errBroken)
		}), maxAttempts(2), withStallLimit)

		require.Equal(t, map[string]string{"0": balancer.ErrStalled.Error()}, p.failed())
	})
}

func TestStallLimit_InterruptibleCannotProgressAfterwards(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		p := f.start("a", Interruptible(func(ctx context.Context, part Part, call *Call) (bool, error) {
			// The retry continues from the position before the stall.
			if part.Attempt == 2 {
				assert.Equal(t, tenure.At(1), call.Position())
				assert.NoError(t, work(ctx, time.Second))

				return true, nil
			}

			// The limit counts from the latest progress.
			assert.NoError(t, work(ctx, time.Second))
			assert.NoError(t, call.Mark(tenure.At(1)))
			marked := time.Now()

			<-call.Draining()
			assert.Equal(t, stallLimit, time.Since(marked))

			// What it reports now may be half done.
			for _, err := range []error{context.Cause(ctx), call.Mark(tenure.At(2)), call.Checkpoint(tenure.At(3))} {
				assert.ErrorIs(t, err, balancer.ErrStalled)
			}

			return true, nil
		}), withStallLimit)

		require.NoError(t, p.result())
		require.Equal(t, 1, p.logged("part failed"))
		require.Zero(t, p.logged("handler failed"))
	})
}

func TestStallLimit_HungInterruptibleDoesNotBlockOthers(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", Interruptible(func(_ context.Context, part Part, _ *Call) (bool, error) {
			if part.ID == "0" {
				<-t.Context().Done()
			}

			return true, nil
		}), parallelism(1), withStallLimit)

		f.await("the other part is done", func(s *groups.Snapshot) bool { return len(s.Controls.Finished) == 1 })
	})
}

func TestStallLimit_OpeningLedgerGetsMinute(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		// Opening is slow, both for the steps and for the check at the end.
		d := newDatabase(t)
		p := f.start("a", WithLedger(func(ctx context.Context, part Part) (driver.PartLedger, error) {
			if err := work(ctx, 50*time.Second); err != nil {
				return nil, err
			}

			return d.handler().openLedger(ctx, part)
		}), maxAttempts(1), withStallLimit)

		require.NoError(t, p.result())
	})
}

// A ledger applies the limit itself, after a wait of up to a minute. The job limits the sum.
func TestStallLimit_AppliesToStepOfLedger(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		d := newDatabase(t)
		d.onStep = func(string) error { return work(t.Context(), time.Minute+stallLimit+time.Second) }

		p := f.start("a", d.handler(), maxAttempts(1), withStallLimit)
		require.Equal(t, map[string]string{"0": balancer.ErrStalled.Error()}, p.failed())
	})
}

func TestPart_AttemptCountsSinceLastStepInGroup(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		results := []error{errBroken, errBroken, nil, errBroken, nil}

		var attempts []int
		handler := Steps(func(_ context.Context, part Part, _ *int) (bool, error) {
			attempts = append(attempts, part.Attempt)
			return len(attempts) == len(results), results[len(attempts)-1]
		})

		// The first process makes one attempt, and shuts down before its retry.
		first := f.start("a", handler, func(o *Options) { o.RetryDelay = time.Hour })
		f.await("the part has failed", func(s *groups.Snapshot) bool { return s.Failures["0"].Count == 1 })
		first.stop()
		require.Error(t, first.result())

		// The next one continues the count, until a step succeeds.
		require.NoError(t, f.start("b", handler).result())
		require.Equal(t, []int{1, 2, 3, 1, 2}, attempts)
	})
}

func TestReady_AfterWholePartIsDone(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		proceed := make(chan struct{})
		p := f.start("a", Whole(func(context.Context, Part) error {
			select {
			case <-proceed:
			case <-t.Context().Done():
			}

			return nil
		}))

		// Calls that are only running prove nothing.
		f.awaitOwned(2)
		<-time.After(time.Minute)
		require.Error(t, p.Ready())

		// One of them succeeds, without ever having had a position.
		proceed <- struct{}{}
		f.await("a part is done", func(s *groups.Snapshot) bool { return len(s.Controls.Finished) == 1 })
		require.NoError(t, p.Ready())
	})
}

func TestReady_WhilePartsWaitForRequestedDelay(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls tally
		handler := Whole(func(_ context.Context, part Part) error {
			calls.add(part.ID)
			return tenure.RetryAfter(time.Hour, errBroken)
		})

		// The first process is asked for the delay.
		first := f.start("a", handler)
		<-time.After(time.Minute)
		require.NoError(t, first.Ready())

		first.stop()
		require.Error(t, first.result())

		// The next one inherits it.
		second := f.start("b", handler)
		<-time.After(time.Minute)
		f.awaitOwned(1)
		require.NoError(t, second.Ready())
		require.Equal(t, once("0"), calls.all())
	})
}

func TestReady_DelayIsNoExcuseAfterAnotherFailure(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		// Part 0 requests a delay, and then keeps failing. Only after that does part 1 request one.
		var calls tally
		p := f.start("a", Whole(func(ctx context.Context, part Part) error {
			switch {
			case part.ID == "1":
				return errors.Join(work(ctx, 20*time.Second), tenure.RetryAfter(time.Hour, errBroken))
			case calls.add(part.ID) == 1:
				return tenure.RetryAfter(time.Second, errBroken)
			default:
				return tenure.Transient(errBroken)
			}
		}))

		f.await("part 1 waits", func(s *groups.Snapshot) bool { return s.Failures["1"].Count > 0 })
		synctest.Wait()
		require.Error(t, p.Ready())
	})
}
