package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// trickle returns a stream with the partitions "0" and "1". An event arrives in each of them every ten seconds, but "1"
// has only the given number.
func trickle(inSecond int64) stream {
	began := time.Now()
	open := func(_ context.Context, id string, after tenure.Position) (reader, error) {
		return func(ctx context.Context, _ int) (page, error) {
			n := after.SequenceNumber() + 1
			arrives := began.Add(time.Minute + time.Duration(n)*10*time.Second)
			if id == "1" && n >= inSecond {
				arrives = began.Add(1000 * time.Hour)
			}
			if err := retry.Sleep(ctx, time.Until(arrives)); err != nil {
				return page{}, err
			}

			after = tenure.At(n)
			return page{Events: []event{{Value: n, Position: after}}}, nil
		}, nil
	}
	return stream{ids: []string{"0", "1"}, open: open}
}

// A member breaks for good. The only other one works, but has reason to be suspected.
func TestBrokenMember_LosesPartitionToSuspectedMember(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		events int64
		fails  func(call int64, since time.Duration) bool
	}{
		"it had an outage, and no event since": {1, func(_ int64, since time.Duration) bool { return since < 2*time.Minute }},
		"one event in ten needs four calls":    {1 << 20, func(call int64, _ time.Duration) bool { return call%13 < 3 }},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			began := time.Now()
			s := trickle(test.events)

			var isBroken atomic.Bool
			w.start(s, w.each(func(int64) error {
				if isBroken.Load() {
					return errBroken
				}
				return nil
			}), options{})
			pass(10 * time.Second)

			var calls atomic.Int64
			w.start(s, w.each(func(int64) error {
				if test.fails(calls.Add(1), time.Since(began)) {
					return errBroken
				}
				return nil
			}), options{})
			pass(10 * time.Minute)

			isBroken.Store(true)
			before := w.checkpoint().SequenceNumber
			pass(5 * time.Minute)
			require.Greater(t, w.checkpoint().SequenceNumber, before+10)
		})
	}
}

// No call succeeds, but the member's other partition advances with each empty page.
func TestHealth_IgnoresEmptyPages(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		fetch := func(_ context.Context, id string, after tenure.Position) (page, error) {
			if id == "0" && after.SequenceNumber() < 0 {
				return numbered(0), nil
			}
			return page{End: tenure.At(after.SequenceNumber() + 1)}, nil
		}

		s := consumer.Poll(group, balancer.Fixed("0", "1"), time.Second, fetch)
		w.start(s, w.each(failsAt(errBroken, 0)), options{})
		pass(30 * time.Second)
		require.Equal(t, groups.Failing, w.snapshot(w.operator()).Members["p1"].Health)
	})
}
