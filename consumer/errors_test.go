package consumer_test

import (
	"context"
	"errors"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
)

// requestedDelay is longer than any backoff.
const requestedDelay = 70 * time.Second

var errPanics = errors.New("the callback panics")

// The table in the guide is the expected result. Each callback that it names fails twice, with each class of error.
func TestErrors_MeanWhatTheGuideSays(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	permanent := tenure.Permanent(errBroken)
	delayed := tenure.RetryAfter(requestedDelay, errBroken)
	sooner := tenure.RetryAfter(time.Second, errBroken)

	// They are in the order of the table's columns.
	columns := []map[string]error{
		{"unmarked": errBroken, "permanent and unmarked": errors.Join(permanent, errBroken)},
		{
			"Transient":               tenure.Transient(errBroken),
			"RetryAfter":              delayed,
			"permanent before delays": errors.Join(permanent, sooner, delayed),
			"permanent after delays":  errors.Join(delayed, sooner, permanent),
		},
		{"Permanent": permanent, "twice permanent": errors.Join(permanent, permanent)},
		{"panic": errPanics},
	}

	for callback, outcomes := range documentedOutcomes(t) {
		for column, want := range outcomes {
			for name, err := range columns[column] {
				subtest(t, callback+"/"+name, func(t *testing.T, w *world) {
					c := &failingCallback{name: callback, err: err}
					require.Equal(t, want, c.outcome(w))

					if errors.Is(err, delayed) {
						require.GreaterOrEqual(t, c.calledAt[1].Sub(c.calledAt[0]), requestedDelay)
					}
				})
			}
		}
	}
}

// documentedOutcomes returns the cells of the guide's table, by callback.
func documentedOutcomes(t *testing.T) map[string][]string {
	t.Helper()

	guide, err := os.ReadFile("../docs/go/failures.md")
	require.NoError(t, err)

	_, table, _ := strings.Cut(string(guide), "| Error from | Unmarked | `Transient` | `Permanent` | Panic |\n")
	table, _, _ = strings.Cut(table, "\n\n")

	// A ledger's methods are internal, so the guide describes what they do.
	table = strings.NewReplacer(
		"`exactlyonce.Events`", "`Apply`",
		"`exactlyonce`'s takeover", "`WithLedger`, `Resume`, `Forget`",
		"`exactlyonce`'s check for a restore", "`Verify`",
	).Replace(table)

	outcomes := make(map[string][]string)
	for _, row := range strings.Split(table, "\n")[1:] {
		callbacks, cells, _ := strings.Cut(row[1:], "|")
		for _, match := range regexp.MustCompile("`(.+?)`").FindAllStringSubmatch(callbacks, -1) {
			outcomes[match[1]] = strings.Fields(strings.ReplaceAll(cells, "|", ""))
		}
	}

	require.Len(t, outcomes, 17)
	return outcomes
}

// failingCallback makes the first two calls of one callback fail.
type failingCallback struct {
	name string
	err  error

	mu       sync.Mutex
	calledAt []time.Time
}

// call is called by every callback.
func (c *failingCallback) call(name string) error {
	if name != c.name {
		return nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.calledAt = append(c.calledAt, time.Now())
	switch {
	case len(c.calledAt) > 2:
		return nil
	case errors.Is(c.err, errPanics):
		panic(c.err)
	}

	return c.err
}

// outcome runs a program in which two attempts are the limit, and names what the failures have led to.
func (c *failingCallback) outcome(w *world) string {
	var claims atomic.Int64
	member := balancer.Options{OwnerID: "p", Logger: w.logger, OnEvent: func(e balancer.Event) {
		if e.Kind == balancer.EventClaimed {
			claims.Add(1)
		}
	}}
	member.Driver = member.Driver.Copy()
	member.Driver.Lock = new(identity.Lock)
	member.Driver.Clock = w.clock

	ctx, cancel := context.WithTimeout(w.ctx, 3*requestedDelay+time.Minute)
	defer cancel()

	err := c.program(w, member)(ctx)
	_, hasFailedPart := errors.AsType[*job.Error](err)
	isGivenUp := hasFailedPart || (len(w.skipped()) > 0 && c.name != "OnSkip")
	calls := len(c.calledAt)

	switch {
	case isGivenUp && calls == 2:
		return "attempt"
	case hasFailedPart && calls == 1:
		return "fail"
	case isGivenUp && calls == 1:
		return "skip"
	case err != nil && calls == 1:
		return "end"
	case err == nil && calls > 2 && claims.Load() == 1:
		return "retry"
	case err == nil && calls > 2 && claims.Load() == 3:
		return "restart"
	}

	w.t.Errorf("%d calls and %d claims, and Run returns %v", calls, claims.Load(), err)
	return "something else"
}

// program returns the Run method of a program that has the callback.
func (c *failingCallback) program(w *world, member balancer.Options) func(context.Context) error {
	client, _ := w.Client()

	switch c.name {
	case "balancer.Handler":
		m, err := balancer.New(client, group, balancer.Fixed("0"), func(ctx context.Context, _ *balancer.Partition) error {
			if err := c.call("balancer.Handler"); err != nil {
				return err
			}

			<-ctx.Done()
			return nil
		}, &member)
		require.NoError(w.t, err)

		return m.Run

	case "job.Handler":
		whole := job.Whole(func(context.Context, job.Part) error { return c.call("job.Handler") })
		j, err := job.New(client, group, balancer.Fixed("0"), whole, &job.Options{Options: member, MaxAttempts: 2})
		require.NoError(w.t, err)

		return j.Run

	case "Forget":
		w.rewrite(-1)
		w.truncate(-1)

	case "Lag":
		member.Lag = func(context.Context, string, tenure.Position) (int64, error) { return 0, c.call("Lag") }
	}

	// The default calls Bounds, whose errors would then be those of Lag.
	if member.Lag == nil {
		member.Lag = func(context.Context, string, tenure.Position) (int64, error) { return 0, nil }
	}

	program, err := consumer.New(client, c.stream(), c.handler(), &options{Options: member, SkipAfter: 2})
	require.NoError(w.t, err)

	return program.Run
}

// stream returns a stream with one event.
func (c *failingCallback) stream() consumer.Stream[int64] {
	events := backlog(1, func(e *event) { e.Err = c.call("Event.Err") })
	s := stream{open: func(ctx context.Context, partition string, after tenure.Position) (reader, error) {
		read, _ := events.open(ctx, partition, after)

		return func(ctx context.Context, limit int) (page, error) {
			if err := c.call("Read"); err != nil {
				return page{}, err
			}

			return read(ctx, limit)
		}, c.call("Open")
	}}

	return stating{s, func(source *consumer.Source) {
		source.Partitions = func(context.Context) ([]string, error) { return []string{"0"}, c.call("Partitions") }
		source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
			return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.At(0)}, c.call("Bounds")
		}
	}}
}

func (c *failingCallback) handler() handler {
	switch c.name {
	case "Each":
		return consumer.Each(func(context.Context, event) error { return c.call("Each") })

	case "Batch":
		return consumer.Batch(10, 0, func(context.Context, []event) error { return c.call("Batch") })

	case "Loop":
		return consumer.Loop(time.Hour, func(ctx context.Context, r *receiver) error {
			err := c.call("Loop")
			for err == nil {
				_, err = r.Receive(ctx, 1)
				r.AckAll()
			}

			return err
		})

	case "OnSkip":
		rejects := consumer.Each(func(context.Context, event) error { return tenure.Permanent(errBroken) })
		return rejects.OnSkip(func(context.Context, event, error) error { return c.call("OnSkip") })
	}

	return consumer.WithLedger(10, 0, func(context.Context, *consumer.Partition) (driver.EventLedger[event], error) {
		return failingLedger{c}, c.call("WithLedger")
	})
}

// failingLedger records nothing.
type failingLedger struct{ *failingCallback }

func (l failingLedger) Forget(context.Context, string, int64) error { return l.call("Forget") }
func (l failingLedger) Resume(context.Context, string, bool) error  { return l.call("Resume") }
func (l failingLedger) Apply(context.Context, []event) error        { return l.call("Apply") }
func (l failingLedger) Verify(context.Context) error                { return l.call("Verify") }
func (failingLedger) Record() driver.Record                         { return driver.Record{ID: "shop"} }
func (failingLedger) Attach(driver.LedgerOwner)                     {}
func (failingLedger) Close() error                                  { return nil }
