package job

import (
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/groups"
)

// A part that always fails does not block the others. All processes return an error that names it. When the job is run
// again with RetryFailed, only that part is retried.
func TestFailedPart_IsReportedAndRetriedByNextRun(t *testing.T) {
	run(t, 5, func(t *testing.T, f *fleet) {
		var count, tried tally
		do := func(name string) Handler {
			return Whole(func(_ context.Context, part Part) error {
				if part.ID == "3" {
					tried.add(name)
					return errBroken
				}
				count.add(part.ID)
				return nil
			})
		}
		for _, p := range []*process{f.start("a", do("a"), maxAttempts(2)), f.start("b", do("b"), maxAttempts(2))} {
			require.Equal(t, map[string]string{"3": "broken"}, p.failed())
			require.ErrorContains(t, p.err, "1 of 5 parts have failed: 3 (broken); to retry them, run again with")
			require.ErrorIs(t, p.Ready(), p.err)
			require.NotContains(t, p.Ready().Error(), "broken", "probes are often public")
			require.NoError(t, p.Alive(t.Context()))
		}
		require.Equal(t, once("0", "1", "2", "4"), count.all())
		require.Equal(t, []int{2}, slices.Collect(maps.Values(tried.all())), "the part uses its attempts in one process")

		require.Equal(t, map[string]string{"3": "broken"}, f.start("cron", count.handler(), withoutRetry).failed())
		require.NoError(t, f.start("again", count.handler()).result())
		require.Equal(t, once(f.ids...), count.all())
	})
}

func TestBrokenMachine_LosesItsParts(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		// A machine has two parts when its calls and its check begin to fail.
		var isBroken atomic.Bool
		check := func(context.Context) error {
			if isBroken.Load() {
				return errBroken
			}
			return nil
		}
		broken := f.start("a", Whole(func(ctx context.Context, _ Part) error {
			return errors.Join(work(ctx, time.Second), errBroken)
		}), checkWith(check))

		var count tally
		working := f.start("b", count.handler())
		f.await("it has parts", func(s *groups.Snapshot) bool { return len(s.Assignments["a"].Partitions) == 2 })
		isBroken.Store(true)

		// They are done on the other machine before their attempts are used up.
		require.NoError(t, broken.result())
		require.NoError(t, working.result())
		require.Equal(t, once(f.ids...), count.all())
	})
}

// Two parts fail halfway with the same error. Each is given up after its own attempts, and continues from its cursor
// when the job is run again.
func TestMaxAttempts_AppliesToEachPart(t *testing.T) {
	run(t, 6, func(t *testing.T, f *fleet) {
		var steps, failures tally
		fixed := false
		move := Steps(func(ctx context.Context, part Part, page *int) (bool, error) {
			if *page++; *page == 15 && part.ID < "2" && !fixed {
				failures.add(part.ID)
				return false, errBroken
			}
			steps.add(part.ID)
			return *page == 30, work(ctx, 100*time.Millisecond)
		})
		began := time.Now()
		require.Equal(t, map[string]string{"0": "broken", "1": "broken"}, f.start("a", move, maxAttempts(3)).failed())
		require.Less(t, time.Since(began), 20*time.Second)
		require.Equal(t, map[string]int{"0": 3, "1": 3}, failures.all())
		fixed = true
		require.NoError(t, f.start("a", move).result())
		for _, id := range f.ids {
			require.Equal(t, 30, steps.all()[id], id)
		}
	})
}

// A short delay usually comes from a rate limit, which more parts would only hit more often.
func TestRetryAfter_ShortDelayKeepsSlot(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		var count tally
		var failures atomic.Int32
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			if part.ID == "0" && failures.Load() < 12 {
				failures.Add(1)
				return tenure.RetryAfter(5*time.Second, errBroken)
			}
			assert.EqualValues(t, 12, failures.Load())
			count.add(part.ID)
			return nil
		}), parallelism(1))

		require.NoError(t, p.result())
		require.Equal(t, once(f.ids...), count.all())
	})
}

// While a part waits for a long delay, its process works on others, but never exceeds Capacity.
func TestRetryAfter_DuePartWaitsForCapacity(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		var calls tally
		var running atomic.Int32
		p := f.start("a", Whole(func(ctx context.Context, part Part) error {
			assert.Equal(t, int32(1), running.Add(1))
			defer running.Add(-1)

			if calls.add(part.ID) == 1 && part.ID == "0" {
				return tenure.RetryAfter(30*time.Second, errBroken)
			}
			assert.Contains(t, calls.all(), "1", "the process has waited for part 0")

			// Part 0 becomes due during the first of these calls.
			return work(ctx, time.Minute)
		}), parallelism(1))

		require.NoError(t, p.result())
		require.Equal(t, map[string]int{"0": 2, "1": 1, "2": 1, "3": 1}, calls.all())
	})
}

// A part is not given up just because a database outage outlasts its attempts.
func TestMaxAttempts_IgnoresTransientFailures(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls []time.Time
		p := f.start("a", Whole(func(context.Context, Part) error {
			switch calls = append(calls, time.Now()); len(calls) {
			case 1:
				return tenure.RetryAfter(5*time.Minute, errBroken)
			case 8:
				return errBroken
			case 12:
				return nil
			}
			return tenure.Transient(errBroken)
		}), maxAttempts(2))
		require.NoError(t, p.result())
		require.Len(t, calls, 12)
		require.InDelta(t, 300, calls[1].Sub(calls[0]).Seconds(), 1)
	})
}

// A step that succeeds resets the attempts and the delay.
func TestMaxAttempts_CountsOnlyConsecutiveFailures(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		calls, began := 0, time.Now()
		p := f.start("a", Steps(func(_ context.Context, _ Part, _ *struct{}) (bool, error) {
			if calls++; calls%2 == 1 {
				return false, errBroken
			}
			return calls == 20, nil
		}), maxAttempts(2))
		require.NoError(t, p.result())
		require.Less(t, time.Since(began), 15*time.Second)
	})
}

// Neither this process nor another one retries a permanent error. An error without a text does not look like success.
func TestFailure_PermanentErrorIsNotRetried(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var calls tally
		do := Whole(func(_ context.Context, part Part) error {
			calls.add(part.ID)
			return tenure.Permanent(errors.New(map[string]string{"0": "no such country\ndetails"}[part.ID]))
		})
		for _, p := range []*process{f.start("a", do), f.start("b", do)} {
			require.Equal(t, map[string]string{"0": "no such country", "1": ""}, p.failed())
		}
		require.Equal(t, once("0", "1"), calls.all())
	})
}

func TestFailure_PanicFailsOnlyItsPart(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			switch calls.add(part.ID); part.ID {
			case "0":
				panic("damaged")
			case "1":
				runtime.Goexit()
			}
			return nil
		}), maxAttempts(2))
		require.Equal(t, map[string]string{"0": "the handler panicked: damaged", "1": errGoexit.Error()}, p.failed())
		require.Equal(t, map[string]int{"0": 2, "1": 2, "2": 1}, calls.all())
	})
}

// A part whose checkpoint cannot be read does not block the job either, no matter which process owns it.
func TestFailure_CorruptCheckpointFailsPart(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		f.put("checkpoint/0", "{")
		var count tally
		for _, p := range []*process{f.start("a", count.handler()), f.start("b", count.handler())} {
			require.Contains(t, p.failed()["0"], "checkpoint")
			require.Len(t, p.failed(), 1)
		}
		require.Equal(t, once("1"), count.all())
	})
}

// A later version can continue the part, so this one must not record that it has failed.
func TestFailure_CheckpointOfLaterFormatEndsProcess(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.put("checkpoint/0", `{"cursor":[7],"format":2}`)

		var count tally
		err := f.start("a", count.handler()).result()

		require.ErrorIs(t, err, tenure.ErrLaterFormat)
		require.Empty(t, count.all())

		result, err := f.client.Get(t.Context(), f.key("control/finished/0"))
		require.NoError(t, err)
		require.Empty(t, result.Kvs)
	})
}

func TestRetryFailed_LeavesGroupOfLaterFormatAlone(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.put("control/kind", `{"kind":"job","format":2}`)
		f.put("control/partitions", `{"partitions":["0"]}`)
		f.put("control/finished/0", `{"failed":true,"error":"no bank account"}`)

		var count tally
		err := f.start("a", count.handler(), func(o *Options) { o.RetryFailed = true }).result()
		require.ErrorIs(t, err, tenure.ErrLaterFormat)

		result, err := f.client.Get(t.Context(), f.key("control/finished/0"))
		require.NoError(t, err)
		require.Len(t, result.Kvs, 1)
	})
}

// The stall limit applies to each call, and not to a part. Calls that exceed it count as attempts.
func TestStallLimit_AppliesToEachCall(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Steps(func(ctx context.Context, part Part, n *int) (bool, error) {
			if calls.add(part.ID); part.ID == "0" {
				<-ctx.Done()
				assert.ErrorIs(t, context.Cause(ctx), balancer.ErrStalled)
				return true, nil
			}
			*n++
			return *n == 10, work(ctx, 2*time.Second)
		}), maxAttempts(3), func(o *Options) { o.StallLimit = 3 * time.Second })
		require.Equal(t, map[string]string{"0": balancer.ErrStalled.Error()}, p.failed())
		require.Equal(t, map[string]int{"0": 3, "1": 10}, calls.all())
	})
}

// A call ignores that the stall limit has canceled it. Its part is not started again meanwhile, but the others are.
func TestStallLimit_HungCallDoesNotBlockOthers(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fleet) {
		var calls tally
		proceed := make(chan struct{})
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			if calls.add(part.ID); part.ID == "0" {
				select {
				case <-proceed:
				case <-t.Context().Done():
				}
			}
			return nil
		}), parallelism(1), func(o *Options) { o.StallLimit = 3 * time.Second })
		f.await("the other parts are done", func(s *groups.Snapshot) bool { return len(s.Controls.Finished) == 2 })
		require.Equal(t, once(f.ids...), calls.all())
		close(proceed)
		require.NoError(t, p.result())
		require.Equal(t, 2, calls.all()["0"])
	})
}

// A call that takes long is published with its duration and the earlier tries, until it ends.
func TestSlowCall_IsPublishedUntilItEnds(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var tries tally
		proceed := make(chan struct{})
		p := f.start("a", Whole(func(ctx context.Context, part Part) error {
			if part.ID == "1" {
				return nil
			}
			if tries.add(part.ID) == 1 {
				return errBroken
			}
			select {
			case <-proceed:
			case <-ctx.Done():
			}
			return nil
		}))
		for _, seconds := range []int{12, 50} {
			hangs := f.await("the part takes long", func(s *groups.Snapshot) bool {
				return s.Failures["0"].Seconds == seconds
			}).Failures["0"]
			require.Equal(t, "a", hangs.OwnerID)
			require.Equal(t, 1, hangs.Count)
		}
		close(proceed)
		require.NoError(t, p.result())
		f.await("the record is deleted", func(s *groups.Snapshot) bool { return len(s.Failures) == 0 })
	})
}

// Processes have died while working on some parts. A part that has crashed two runs in isolation, so that the next
// crash implicates no other part. After too many crashes it is given up, and the others are done.
func TestCrashes_IsolateAndThenFailPart(t *testing.T) {
	run(t, 6, func(t *testing.T, f *fleet) {
		for part, died := range map[string]int{"1": 1, "2": 2, "3": 10, "4": 10} {
			f.putCrashes(part, died)
		}
		f.put("checkpoint/4", `{"sequence_number":7}`) // It made progress before its last process died.
		var count tally
		var mu sync.Mutex
		active := make(map[string]bool)
		do := Whole(func(ctx context.Context, part Part) error {
			mu.Lock()
			if active[part.ID] = true; active["2"] {
				assert.Len(t, active, 1, "part 2 is not alone")
			}
			mu.Unlock()
			err := work(ctx, time.Second)
			mu.Lock()
			defer mu.Unlock()
			delete(active, part.ID)
			count.add(part.ID)
			return err
		})
		require.Equal(t, "the process died in 10 of 10 attempts", f.start("a", do, parallelism(6)).failed()["3"])
		require.Equal(t, once("0", "1", "2", "4", "5"), count.all())

		require.NoError(t, f.start("again", do).result())
		require.Equal(t, once(f.ids...), count.all())
		left, err := f.client.Get(t.Context(), f.key("control/attempts/"), clientv3.WithPrefix())
		require.NoError(t, err)
		require.Empty(t, left.Kvs)
	})
}

// Two processes start together, but one's source is unavailable until the other has failed a part and ended the job.
func TestRun_TransientSourceRevivesNoPart(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls tally
		handler := Whole(func(_ context.Context, part Part) error {
			calls.add(part.ID)
			return tenure.Permanent(errBroken)
		})

		var isAvailable atomic.Bool
		called := make(chan struct{})
		noteCall := sync.OnceFunc(func() { close(called) })
		late := f.startWith(f.connect(), "late", func(context.Context) ([]string, error) {
			noteCall()
			if !isAvailable.Load() {
				return nil, tenure.Transient(errBroken)
			}
			return f.ids, nil
		}, handler)

		<-called
		f.start("early", handler).failed()
		isAvailable.Store(true)

		late.failed()
		require.Equal(t, once("0"), calls.all())
	})
}
