package job

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// A login with a wrong password must not be tried more often because there are more processes, or because they are
// replaced during the calls or between them.
func TestMaxAttempts_HoldsForGroup(t *testing.T) {
	t.Parallel()
	for _, lifetime := range []time.Duration{1200 * time.Millisecond, 2500 * time.Millisecond, time.Hour} {
		t.Run(lifetime.String(), func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				var logins tally
				login := Whole(func(ctx context.Context, part Part) error {
					logins.add(part.ID)
					return errors.Join(work(ctx, time.Second), errBroken)
				})

				var failed *Error
				for deploy := 0; failed == nil; deploy++ {
					require.Less(t, deploy, 20)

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
		ended, err := f.observer.EndDelay(t.Context(), waiting, "0")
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

// One process works, slowly. The others are broken, and fail quickly. They must not use up the attempts of any part,
// even if the working process has had trouble of its own.
func TestBrokenMachine_FailsNoPart(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		broken  int
		outage  time.Duration // of the working process, at its start
		damaged string
	}{
		"one":                 {broken: 1},
		"two":                 {broken: 2},
		"after an outage":     {broken: 1, outage: 40 * time.Second},
		"with a damaged part": {broken: 1, damaged: "3"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 30, func(t *testing.T, f *fleet) {
				var count tally
				var isTried atomic.Bool
				over := time.Now().Add(test.outage)
				working := f.start("a", Whole(func(ctx context.Context, part Part) error {
					switch {
					case time.Now().Before(over):
						return tenure.Transient(errBroken)
					case part.ID == test.damaged:
						isTried.Store(true)
						return errBroken
					}
					count.add(part.ID)
					return work(ctx, 10*time.Second)
				}), parallelism(1), maxAttempts(3))

				<-time.After(3 * time.Minute)
				for i := range test.broken {
					fail := Whole(func(context.Context, Part) error { return errBroken })
					f.start("b"+strconv.Itoa(i), fail, maxAttempts(3), func(o *Options) { o.RetryDelay = time.Millisecond })
				}

				if test.damaged == "" {
					require.NoError(t, working.result())
					require.Equal(t, once(f.ids...), count.all())
				} else {
					require.Equal(t, map[string]string{test.damaged: "broken"}, working.failed())
					require.True(t, isTried.Load())
				}
			})
		})
	}
}

// A broken process has used half of the attempts of most parts, which wait for the one process that works.
func TestWaitingParts_KeepTheirLastAttempts(t *testing.T) {
	t.Parallel()
	fail := Whole(func(context.Context, Part) error { return errBroken })
	slowly := Whole(func(ctx context.Context, _ Part) error { return work(ctx, time.Minute) })
	options := func(o *Options) {
		o.MaxAttempts = 3
		o.Capacity = 1
		o.Grace = 2 * time.Minute
	}

	for name, disturb := range map[string]func(f *fleet, working, broken *process) *process{
		"another broken process joins": func(f *fleet, working, _ *process) *process {
			f.start("c", fail, options)
			return working
		},
		"the broken process restarts": func(f *fleet, working, broken *process) *process {
			broken.stop()
			<-broken.done
			f.start("b", fail, options)
			return working
		},
		"the working process restarts within its grace": func(f *fleet, working, _ *process) *process {
			working.stop()
			<-working.done
			<-time.After(30 * time.Second)
			return f.start("a", slowly, options)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 12, func(t *testing.T, f *fleet) {
				working := f.start("a", slowly, options)
				broken := f.start("b", fail, options)
				<-time.After(3 * time.Minute)
				require.NoError(t, disturb(f, working, broken).result())
			})
		})
	}
}

// No process's calls succeed for a while. The parts must wait in the one whose errors use no attempts.
func TestBrokenMachine_FailsNoPartDuringOutage(t *testing.T) {
	run(t, 30, func(t *testing.T, f *fleet) {
		over := time.Now().Add(2 * time.Minute)
		working := f.start("a", Whole(func(ctx context.Context, _ Part) error {
			if time.Now().Before(over) {
				return tenure.Transient(errBroken)
			}
			return work(ctx, 10*time.Second)
		}), maxAttempts(3))
		f.start("b", Whole(func(context.Context, Part) error { return errBroken }), maxAttempts(3))

		require.NoError(t, working.result())
	})
}

// The records would also end with the broken process's lease, so a long part keeps the job running.
func TestDonePart_LeavesNoRecordOfItsFailures(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", Whole(func(ctx context.Context, part Part) error {
			if part.ID == "0" {
				return work(ctx, 24*time.Hour)
			}
			return work(ctx, 10*time.Second)
		}))
		f.start("b", Whole(func(context.Context, Part) error { return errBroken }), maxAttempts(4))

		f.await("part 1 has failed on b", func(s *groups.Snapshot) bool { return len(s.Controls.FailedOn["1"]) == 1 })
		after := f.await("its record is deleted", func(s *groups.Snapshot) bool { return len(s.Controls.FailedOn) == 0 })
		require.Contains(t, after.Controls.Finished, "1")
		require.Contains(t, after.Members, "b")
	})
}

func TestPin_DoesNotPullPartBackToBrokenProcess(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.put("control/pin/0", `{"owner_id":"b"}`)

		var calls tally
		working := f.start("a", Whole(func(ctx context.Context, part Part) error {
			calls.add(part.ID)
			return work(ctx, 5*time.Minute)
		}))
		f.start("b", Whole(func(context.Context, Part) error { return tenure.Transient(errBroken) }))

		require.NoError(t, working.result())
		require.Equal(t, once("0"), calls.all())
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
