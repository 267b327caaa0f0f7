package job

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// A login with a wrong password must not be tried more often because there are more processes, or because they are
// replaced. Only a call that fails during a shutdown is not counted.
func TestMaxAttempts_HoldsForGroup(t *testing.T) {
	t.Parallel()
	for _, lifetime := range []time.Duration{1500 * time.Millisecond, 2500 * time.Millisecond, time.Hour} {
		t.Run(lifetime.String(), func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				var logins tally

				var failed *Error
				for deploy := 0; failed == nil; deploy++ {
					require.Less(t, deploy, 20)

					stopsAt := time.Now().Add(lifetime)
					login := Whole(func(ctx context.Context, part Part) error {
						err := errors.Join(work(ctx, time.Second), errBroken)
						if time.Now().Before(stopsAt) {
							logins.add(part.ID)
						}

						return err
					})

					var all []*process
					for i := range 3 {
						p := f.start(fmt.Sprint(deploy, "-", i), login, maxAttempts(3))
						defer time.AfterFunc(lifetime, p.stop).Stop()
						all = append(all, p)
					}
					for _, p := range all {
						errors.As(p.result(), &failed)
					}
				}

				require.Equal(t, map[string]string{"0": "broken"}, failed.Failed)
				require.Equal(t, map[string]int{"0": 3}, logins.all())
			})
		})
	}
}

// Unlike a shutdown, a move gives no reason to suspect that the destination is stopping too.
func TestMaxAttempts_CountsCallThatFailsDuringMove(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		begun := make(chan struct{})
		f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			close(begun)
			<-call.Draining()

			return false, errBroken
		}), maxAttempts(1))
		<-begun

		// An operator moves the part to another process, and its only attempt fails meanwhile.
		var count tally
		second := f.start("b", count.handler(), maxAttempts(1), withoutRetry)
		require.NoError(t,
			admin.SetControl(t.Context(), f.observer.Store, f.group, groups.Drain, groups.Control{SetBy: "ann"}, "a"))

		require.Equal(t, map[string]string{"0": "broken"}, second.failed())
		require.Empty(t, count.all())
	})
}

func TestRetryAfter_SurvivesDeploy(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls []time.Time
		do := Whole(func(context.Context, Part) error {
			if calls = append(calls, time.Now()); len(calls) == 1 {
				return tenure.RetryAfter(10*time.Minute, errBroken)
			}
			return nil
		})

		first := f.start("a", do)
		f.await("the part has failed", func(s *groups.Snapshot) bool { return s.Controls.Attempted["0"].Error != "" })
		first.stop()
		require.ErrorIs(t, first.result(), context.Canceled)

		second := f.start("b", do)
		shown := f.await("the delay is shown", func(s *groups.Snapshot) bool { return s.Failures["0"].OwnerID == "b" })
		require.WithinDuration(t, calls[0].Add(10*time.Minute), shown.Failures["0"].RetryAt, time.Second)

		require.NoError(t, second.result())
		require.Len(t, calls, 2)
		require.InDelta(t, 600, calls[1].Sub(calls[0]).Seconds(), 1)
	})
}

func TestRetryAfter_DoesNotBlockOtherParts(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		began := time.Now()
		f.start("a", Whole(func(_ context.Context, part Part) error {
			if part.ID < "2" {
				return tenure.RetryAfter(2*time.Hour, errBroken)
			}
			return nil
		}), parallelism(1))

		f.await("the other parts are done", func(s *groups.Snapshot) bool { return len(s.Controls.Finished) == 2 })
		require.Less(t, time.Since(began), 5*time.Second)
	})
}

func TestRetryAfter_IsEndedByOperator(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			if calls.add(part.ID) == 1 {
				return tenure.RetryAfter(24*time.Hour, errBroken)
			}
			return nil
		}))

		waiting := f.await("the delay is shown", func(s *groups.Snapshot) bool { return !s.Failures["0"].RetryAt.IsZero() })
		ended, err := admin.EndDelay(t.Context(), f.observer.Store, waiting, "0")
		require.NoError(t, err)
		require.True(t, ended)

		began := time.Now()
		require.NoError(t, p.result())
		require.Less(t, time.Since(began), 5*time.Second)
	})
}

// A part fails permanently while another is still running. A process that joins leaves it alone, but an operator can
// retry it.
func TestFailedPart_IsRetriedByOperatorButNotByJoin(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var calls tally
		do := Whole(func(ctx context.Context, part Part) error {
			if calls.add(part.ID) == 1 && part.ID == "0" {
				return tenure.Permanent(errBroken)
			}
			return work(ctx, 5*time.Minute)
		})

		first := f.start("a", do)
		f.await("the part has failed", func(s *groups.Snapshot) bool { return s.Controls.Finished["0"].Failed })
		f.start("b", do)
		<-time.After(time.Minute)
		require.Equal(t, once("0", "1"), calls.all())

		require.NoError(t, f.observer.RetryParts(t.Context(), f.mirror.Snapshot(), []string{"0"}))
		require.NoError(t, first.result())
		require.Equal(t, map[string]int{"0": 2, "1": 1}, calls.all())
	})
}

// The retry can arrive before the planner has seen the failure, so that the part is never drained.
func TestFailedPart_IsRetriedImmediately(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			if calls.add(part.ID) == 1 {
				return tenure.Permanent(errBroken)
			}
			return nil
		}))

		failed := f.await("the part has failed", func(s *groups.Snapshot) bool { return s.Controls.Finished["0"].Failed })
		require.NoError(t, f.observer.RetryParts(t.Context(), failed, f.ids))
		require.NoError(t, p.result())
	})
}

func TestCorruptAttempts_AreReplacedWithWarning(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.put("control/attempts/0", `{"count":"many"}`)

		var count tally
		p := f.start("a", count.handler())
		require.NoError(t, p.result())
		require.Equal(t, 1, p.logged("replacing a corrupt record"))
	})
}

func TestReset_GivesPartFreshAttempts(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		fail := Whole(func(context.Context, Part) error { return errBroken })
		require.Len(t, f.start("a", fail, maxAttempts(2)).failed(), 1)

		ended := f.await("the job has ended", func(s *groups.Snapshot) bool { return len(s.Members) == 0 })
		reset := []tenure.Checkpoint{{Group: f.group, PartitionID: "0", Position: tenure.At(7)}}
		require.NoError(t, f.observer.RewriteCheckpoints(t.Context(), ended, reset, nil))

		var count tally
		require.NoError(t, f.start("b", count.handler(), maxAttempts(2)).result())
	})
}

func TestBrokenMachine_FailsNoPart(t *testing.T) {
	run(t, 30, func(t *testing.T, f *fleet) {
		// One process works, slowly, so most parts wait.
		var count tally
		working := f.start("a", Whole(func(ctx context.Context, part Part) error {
			count.add(part.ID)
			return work(ctx, 10*time.Second)
		}), parallelism(1), maxAttempts(3))
		f.awaitOwned(1)

		// Another one joins, which would use up a part's attempts within milliseconds. Its check keeps the parts away.
		f.start("b", Whole(func(context.Context, Part) error { return errBroken }), maxAttempts(3),
			checkWith(func(context.Context) error { return errBroken }),
			func(o *Options) { o.RetryDelay = time.Millisecond })

		require.NoError(t, working.result())
		require.Equal(t, once(f.ids...), count.all())
	})
}

// Three processes start together. The job has ended by the time that the slower ones have listed its parts.
func TestRun_WithSlowSourceRetriesNothing(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var logins tally
		login := Whole(func(_ context.Context, part Part) error {
			logins.add(part.ID)
			return errBroken
		})

		var all []*process
		for i := range 3 {
			listed := time.Now().Add(time.Duration(i) * 9 * time.Second)
			source := func(ctx context.Context) ([]string, error) { return f.ids, work(ctx, time.Until(listed)) }
			all = append(all, f.startWith(f.connect(), strconv.Itoa(i), source, login, maxAttempts(3)))
		}

		for _, p := range all {
			require.Len(t, p.failed(), 1)
		}
		require.Equal(t, 3, logins.all()["0"])
	})
}

func TestEndDelay_EndsBackoffButInterruptsNoCall(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		// The first attempt fails, and the second is at least half an hour away.
		attempts := make(chan int, 10)
		p := f.start("a", Whole(func(ctx context.Context, part Part) error {
			attempts <- part.Attempt
			if part.Attempt == 1 {
				return errBroken
			}

			return work(ctx, time.Minute)
		}), maxAttempts(3), func(o *Options) { o.RetryDelay = time.Hour })

		require.Equal(t, 1, <-attempts)
		waiting := f.await("the part has failed", func(s *groups.Snapshot) bool {
			return s.Controls.Attempted["0"].Error != ""
		})

		// An operator ends the backoff. The part keeps its attempts.
		began := time.Now()
		ended, err := admin.EndDelay(t.Context(), f.observer.Store, waiting, "0")
		require.NoError(t, err)
		require.True(t, ended)
		require.Equal(t, 2, <-attempts)
		require.Less(t, time.Since(began), 5*time.Second)

		// A second request finds the call running, and leaves it alone.
		ended, err = admin.EndDelay(t.Context(), f.observer.Store, waiting, "0")
		require.NoError(t, err)
		require.False(t, ended)
		require.NoError(t, p.result())
		require.Empty(t, attempts)
	})
}
