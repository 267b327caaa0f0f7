package stall

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/retry"
)

var errBroken = errors.New("broken")

// notOverdue fails the test if it is called.
func notOverdue(t *testing.T) func() { return func() { t.Error("the call is overdue") } }

func TestCall_ReturnsResultBeforeDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Without a limit, any duration is in time.
		for limit, took := range map[time.Duration]time.Duration{time.Minute: 59 * time.Second, 0: time.Hour} {
			err := Call(t.Context(), limit, notOverdue(t), func(ctx context.Context) error {
				require.NoError(t, retry.Sleep(ctx, took))
				return errBroken
			})
			require.Same(t, errBroken, err)
		}

		// No timer is left behind.
		<-time.After(time.Hour)
	})
}

func TestCall_LateCallFailsWithItsOwnClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, returned := range []error{
			nil, errBroken, ErrStalled,
			retry.WithClass(errBroken, retry.Permanent, 0), retry.WithClass(errBroken, retry.Transient, time.Hour),
		} {
			began := time.Now()
			err := Call(t.Context(), time.Minute, notOverdue(t), func(ctx context.Context) error {
				<-ctx.Done()
				return returned
			})
			require.ErrorIs(t, err, ErrStalled)
			require.Equal(t, time.Minute, time.Since(began))

			wantClass, wantDelay := retry.ClassOf(returned)
			class, delay := retry.ClassOf(err)
			require.Equal(t, wantClass, class)
			require.Equal(t, wantDelay, delay)
		}
	})
}

func TestCall_IsOverdueAfterGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The call ignores its context, and returns only when it is overdue.
		began := time.Now()
		overdue := make(chan struct{})
		err := Call(t.Context(), time.Minute, func() { close(overdue) }, func(context.Context) error {
			<-overdue
			return nil
		})

		require.ErrorIs(t, err, ErrStalled)
		require.Equal(t, time.Minute+Grace, time.Since(began))
	})
}

// clockContext notices only in Err that it has expired, like a run's context after a pause.
type clockContext struct {
	context.Context

	cancel context.CancelFunc
}

func (c clockContext) Err() error {
	c.cancel()
	return c.Context.Err()
}

func TestCall_ContextAsksItsParent(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	err := Call(clockContext{Context: ctx, cancel: cancel}, time.Hour, func() {}, context.Context.Err)
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, ErrStalled)
}

func TestHung_ListsCallbacksUntilTheyReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Three callbacks run for long, which is fine while their context is not canceled.
		var hung Hung
		ctx, cancel := context.WithCancel(t.Context())
		endFirst := hung.Watch(ctx, "Lag")
		endSecond := hung.Watch(ctx, "Lag")
		endInTime := hung.Watch(ctx, "the source")
		<-time.After(time.Hour)

		// One returns just in time.
		cancel()
		<-time.After(HungAfter - time.Second)
		require.NoError(t, hung.Err())
		endInTime()

		// The others have the same name, and each counts.
		<-time.After(2 * time.Second)
		require.ErrorContains(t, hung.Err(), "Lag is still running")
		endFirst()
		require.Error(t, hung.Err())
		endSecond()
		require.NoError(t, hung.Err())
	})
}

func TestChecked_IsCanceledAsSoonAsAnySibling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// A parent cancels its children one after the other, and takes a moment to reach this one.
		parent, cancelParent := context.WithCancel(t.Context())
		child, cancelChild := context.WithCancel(t.Context())
		defer cancelChild()

		cancelParent()
		time.AfterFunc(time.Millisecond, cancelChild)

		require.ErrorIs(t, Checked(child, parent).Err(), context.Canceled)
	})
}
