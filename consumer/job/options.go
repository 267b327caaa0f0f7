package job

import (
	"cmp"
	"runtime"
	"time"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/validate"
)

// Options configures a job.
type Options struct {
	// Options configures the job's member. Two of its fields have a more specific meaning in a job.
	//
	// Capacity is the number of parts that this process works on at a time, and defaults to GOMAXPROCS. Parts are
	// assigned in the byte order of their IDs, so "10" comes before "9". A running part is never moved to balance the
	// group. A part frees its slot during a RetryAfter of 10 s or more, and during each backoff from its fourth failure in
	// a row. A process sets aside at most 4 × Capacity parts for their backoff, and each retry needs a slot.
	//
	// So an outage whose errors are not transient can fail up to five parts for each slot. After an outage, the parts
	// that were set aside stay with their process, and may wait behind long ones while other processes are idle.
	//
	// StallLimit is the deadline of each call. A call that returns later fails with [balancer.ErrStalled], even if it
	// returns nil, and is retried like any other: it counts as an attempt unless its error is transient. If it is still
	// running 5 s after its deadline, it always counts, and the part is restarted once it has returned. For an
	// [Interruptible] function, the time counts from its latest progress.
	balancer.Options

	// MaxAttempts is how many calls a part gets without storing a step before it fails permanently. The count belongs
	// to the group: it includes calls in other processes and calls that died with their process. Calls that return a
	// transient error, that fail during a shutdown, or that are canceled by the drain timeout or the loss of the part,
	// do not count. Defaults to 10, which takes up to four minutes.
	MaxAttempts int

	// RetryDelay is the delay before the first retry of a call. It doubles with each consecutive failure, up to a
	// minute or RetryDelay, whichever is longer. Jitter shortens each delay by up to half. Defaults to 1 s.
	RetryDelay time.Duration

	// RetryFailed makes [Job.Run] retry the permanently failed parts, with fresh attempts, if the job had ended before Run
	// was called. It has no effect while other parts are open: use "tenure partition retry" then. Each such Run retries
	// them, so do not set it in a process that is restarted after a failure. By default, failed parts stay failed.
	RetryFailed bool
}

// maxRetryDelay is the delay at which the backoff stops growing.
const maxRetryDelay = time.Minute

// withDefaults returns the options with defaults filled in, and validates those that the member does not.
func (o *Options) withDefaults(problems *validate.Problems) Options {
	var filled Options
	if o != nil {
		filled = *o
	}

	check := problems.At("Options").Check
	check(filled.MaxAttempts >= 0, "MaxAttempts", filled.MaxAttempts, "0 or more")
	check(filled.RetryDelay >= 0, "RetryDelay", filled.RetryDelay, "0 or more")

	filled.Capacity = cmp.Or(filled.Capacity, runtime.GOMAXPROCS(0))
	filled.MaxAttempts = cmp.Or(filled.MaxAttempts, 10)
	filled.RetryDelay = cmp.Or(filled.RetryDelay, time.Second)

	return filled
}
