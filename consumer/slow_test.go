package consumer_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
)

// hooks is a ledger that calls itself with the name of each method.
type hooks func(method string)

func (h hooks) call(method string) error {
	h(method)
	return nil
}

func (h hooks) Apply(context.Context, []event) error       { return h.call("Apply") }
func (h hooks) Verify(context.Context) error               { return h.call("Verify") }
func (hooks) Attach(driver.LedgerOwner)                    {}
func (h hooks) Close() error                               { return h.call("Close") }
func (h hooks) Resume(context.Context, string, bool) error { return h.call("Resume") }
func (hooks) Record() driver.Record                        { return driver.Record{} }

func (h hooks) Forget(context.Context, string, int64) error { return h.call("Forget") }

func (h hooks) each() handler {
	return consumer.Each(func(context.Context, event) error { return h.call("Each") })
}

func (h hooks) ledger() handler {
	return consumer.WithLedger(1, 0, func(context.Context, *consumer.Partition) (driver.EventLedger[event], error) {
		return h, h.call("open")
	})
}

func (h hooks) skipper() handler {
	return consumer.Each(func(context.Context, event) error { return tenure.Permanent(errBroken) }).
		OnSkip(func(context.Context, event, error) error { return h.call("OnSkip") })
}

// Whichever call hangs, it is logged and published, and a shutdown waits only for the drain and stop timeouts.
func TestSlowCall_IsLoggedAndPublished(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		handler           func(hooks) handler
		method, published string
	}{
		"handling an event":  {hooks.each, "Each", ""},
		"opening a ledger":   {hooks.ledger, "open", "open the ledger"},
		"resuming a ledger":  {hooks.ledger, "Resume", "resume the ledger"},
		"applying events":    {hooks.ledger, "Apply", ""},
		"verifying a ledger": {hooks.ledger, "Verify", "verify the ledger"},
		"OnSkip":             {hooks.skipper, "OnSkip", ""},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			hangs, over := make(chan struct{}), make(chan struct{})
			defer close(over)
			began := sync.OnceFunc(func() { close(hangs) })
			p := w.start(backlog(1), test.handler(func(method string) {
				if method == test.method {
					began()
					<-over
				}
			}), options{})
			<-hangs
			pass(13 * time.Second)
			require.Len(t, w.logged("half of the drain timeout"), 1)
			slow := w.snapshot(w.operator()).Failures["0"]
			require.Equal(t, 12, slow.Seconds)
			require.Equal(t, test.published, slow.Call)

			stopped := time.Now()
			require.ErrorIs(t, p.stop(), balancer.ErrDrainTimeout)
			require.InDelta(t, 26, time.Since(stopped).Seconds(), 0.1)
		})
	}
}

// The stall limit cancels a call, but cannot end it.
func TestSlowCall_StaysVisibleAfterCancellation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		o := options{StallLimit: 20 * time.Second}
		over := make(chan struct{})
		defer close(over)
		w.start(backlog(1), w.each(func(int64) error {
			<-over
			return nil
		}), o)
		pass(55 * time.Second)
		slow := w.snapshot(w.operator()).Failures["0"]
		require.Equal(t, 50, slow.Seconds)
		require.Equal(t, new(int64(0)), slow.SequenceNumber)
	})
}
