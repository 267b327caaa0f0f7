package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// failure is a way to fail.
type failure string

const (
	// These make the calls of a handler fail.
	failError     failure = ""
	failTransient failure = "transient"
	failAfter     failure = "after" // tenure.RetryAfter
	failPermanent failure = "permanent"
	failPanic     failure = "panic"
	failHang      failure = "hang" // until the fault ends or the context is canceled
	failDeaf      failure = "deaf" // until the fault ends
	failSlow      failure = "slow" // It succeeds in the end.
	failKill      failure = "kill" // the process, as by running out of memory

	// These make something else fail.
	failUnreachable failure = "unreachable" // the broker
	failNoLedger    failure = "no ledger"   // opening a ledger
	failUndecodable failure = "undecodable" // an event
)

func (f failure) hitsHandler() bool {
	return f != failUnreachable && f != failNoLedger && f != failUndecodable
}

func (f failure) isTransient() bool { return f == failTransient || f == failAfter }

// fault makes something fail for a while: everything on a machine, or an event or a part wherever it is.
type fault struct {
	how         failure
	machine     int
	from, until time.Duration

	slow  time.Duration // how long a call takes to fail
	delay time.Duration // of RetryAfter
}

func (w *world) newFault(s step) *fault {
	f := &fault{
		how: failure(s.How), machine: s.Machine, from: w.now(), until: w.now() + s.For.get(), slow: s.Slow.get(),
		delay: []time.Duration{2 * time.Second, 15 * time.Second, 100 * time.Second}[s.N%3],
	}

	// Nothing is promised about a call that never returns, or that always kills its process.
	neverEnds := f.how == failDeaf || (f.how == failHang && w.options.StallLimit == 0) || f.how == failKill
	if neverEnds && f.isLasting() {
		f.until = w.now() + time.Minute
	}

	return f
}

func (f *fault) is(how failure) bool { return f != nil && f.how == how }
func (f *fault) isLasting() bool     { return f != nil && f.until >= never }

func (w *world) isActive(f *fault) bool { return f != nil && f.from <= w.now() && w.now() < f.until }

// faultOn returns a fault that is active on a machine, or nil.
func (w *world) faultOn(machine int, matches func(failure) bool) *fault {
	for _, f := range w.faults {
		if f.machine == machine && w.isActive(f) && matches(f.how) {
			return f
		}
	}

	return nil
}

// hasFaultSince reports whether a machine has had a fault since a time.
func (w *world) hasFaultSince(machine int, since time.Duration) bool {
	return slices.ContainsFunc(w.faults, func(f *fault) bool {
		return f.machine == machine && f.from <= w.now() && since < f.until
	})
}

// call is a call of a consumer's or a job's handler.
type call struct {
	ctx   context.Context
	by    *member
	p     *partition
	token int64
	began time.Duration
	slack time.Duration // by which it may exceed the stall limit, if it is the request of a Loop

	fault *fault // that has hit it, or nil
}

// outcome is something that a process has done, and that its group must remember.
type outcome struct {
	by *process
	at time.Duration
}

func (c *call) String() string   { return fmt.Sprintf("the call of %v in %v", c.by, c.p) }
func (c *call) world() *world    { return c.by.process.w }
func (c *call) outcome() outcome { return outcome{c.by.process, c.by.process.w.now()} }

// beginCall checks the start of a call. It must be ended.
func (m *member) beginCall(ctx context.Context, p *partition, token int64) *call {
	c := &call{ctx: ctx, by: m, p: p, token: token, began: m.process.w.now()}
	c.noCallStartsWithoutTrust()
	c.barredPartitionsDoNotStart()

	if p.called == nil || token > p.called.token {
		p.callsEndBeforeTakeover(m, token, func(*member) bool { return false })
		p.called = c
	}

	m.process.w.result.Calls++
	p.calls = append(p.calls, c)

	return c
}

func (c *call) end() {
	c.by.callEndedAt = c.world().now()
	c.p.calls = slices.DeleteFunc(c.p.calls, func(other *call) bool { return other == c })
}

// isFenced reports whether the destination rejects a request, because it comes from a former owner or a dead process.
func (p *partition) isFenced(m *member, token int64) bool {
	if m.process.isDead() || token < p.fence {
		return true
	}

	p.fence = token
	return false
}

// isVoid reports whether the call can have no effect any more.
func (c *call) isVoid() bool { return c.p.isFenced(c.by, c.token) || isClosed(c.ctx.Done()) }

// abandon returns the result of a void call, once its owner knows that. A handler may even return nil then.
func (c *call) abandon() error {
	w := c.by.process.w
	w.wait(c.ctx.Done(), never)

	if w.random.IntN(2) == 0 {
		return nil
	}

	return context.Cause(c.ctx)
}

// stallGrace is how long a call may ignore its deadline before its partition restarts.
const stallGrace = 5 * time.Second

// hasStalled reports whether the call has taken as long as Options.StallLimit.
func (c *call) hasStalled() bool {
	limit := c.by.options.StallLimit
	return limit > 0 && c.by.process.w.now()-c.began >= limit+c.slack
}

// abortsAt returns when the call ends its run, if it ignores the stall limit. A ledger has a minute more for its waits.
func (c *call) abortsAt() time.Duration {
	at := c.began + c.by.options.StallLimit + stallGrace
	if c.by.program.hasLedger() {
		at += time.Minute - c.p.group.spec.Dependency.Connection.get()
	}

	return at
}

var (
	errFault  = errors.New("injected fault")
	errPanics = errors.New("injected panic")
)

// request sends the call's request to the dependency. It fails if its machine has a fault, or with the first active one
// of its own.
func (c *call) request(events int, own ...*fault) error {
	p, w := c.by.process, c.by.process.w
	cost := c.p.group.spec.Dependency

	took := cost.PerRequest.or(2*time.Millisecond) + time.Duration(events)*cost.PerEvent.get()
	w.wait(c.ctx.Done(), took/2+w.upTo(took/2))
	p.awaitResume()
	defer p.awaitResume()

	if c.isVoid() {
		return nil
	}

	c.fault = w.faultOn(p.machine, failure.hitsHandler)
	for _, f := range own {
		if c.fault == nil && w.isActive(f) && f.how.hitsHandler() {
			c.fault = f
		}
	}

	if c.fault == nil {
		return nil
	}

	return c.fail()
}

// fail returns the result of a call that a fault has hit.
func (c *call) fail() error {
	p, w, f := c.by.process, c.by.process.w, c.fault
	defer w.happened("failure", c.p)

	switch f.how {
	case failHang:
		// It succeeds if the fault ends in time.
		w.wait(c.ctx.Done(), f.until-w.now())
		return nil

	case failSlow:
		w.wait(c.ctx.Done(), f.slow)
		return nil

	case failDeaf:
		w.unsettle(f.until - w.now())
		if aborts := c.abortsAt(); c.by.options.StallLimit > 0 && f.until >= aborts {
			c.p.abortedAt = max(c.p.abortedAt, aborts)
		}

		w.sleep(f.until - w.now())
		c.hungCallsFailLiveness()
		return nil

	case failKill:
		if p.isLive() {
			w.restartSoon(p.machine)
		}

		p.crash()
		return errFault

	default:
		w.wait(c.ctx.Done(), f.slow)
		if c.by.program.JoinsErrors {
			// Joined errors are transient if any is, and permanent only if all are.
			return errors.Join(tenure.Permanent(errFault), f.err())
		}

		return f.err()
	}
}

func (f *fault) err() error {
	switch f.how {
	case failTransient:
		return tenure.Transient(errFault)
	case failAfter:
		return tenure.RetryAfter(f.delay, errFault)
	case failPermanent:
		return tenure.Permanent(errFault)
	case failPanic:
		return errPanics
	default:
		return errFault
	}
}

// orPanic returns the error of a call, or panics if that is how it fails.
func orPanic(err error) error {
	if errors.Is(err, errPanics) {
		panic(err)
	}

	return err
}

// failed records that something has failed in the member's run of a partition.
func (m *member) failed(p *partition) {
	m.hasFailedIn[p] = true
	if p.owner == m && p.failedAt == 0 {
		p.failedAt = m.process.w.now()
	}
}

// isTimeout reports whether a context was canceled by the stall limit or the drain timeout.
func isTimeout(cause error) bool {
	return errors.Is(cause, balancer.ErrStalled) || errors.Is(cause, balancer.ErrDrainTimeout)
}
