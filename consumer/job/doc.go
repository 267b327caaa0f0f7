/*
Package job distributes a finite amount of work among processes. The work is split into parts, and every process in the
group claims unowned parts until all are done.

	j, err := job.New(etcd, tenure.NewGroup("invoices", "2026-05"), balancer.Fixed("eu", "us"), job.Whole(send), nil)
	...
	err = j.Run(ctx)

A part is done only when its function reports that it is. [Whole] processes a part in one call, and [Steps] in many
short calls with a cursor. [Interruptible] is for a long call that stores its own checkpoints. Package exactlyonce
commits each step in a Postgres transaction.

A part that is done stays done: if all are, [Job.Run] returns nil immediately. So a job that repeats the same parts
needs a new group each time, for example with the date in its name. Run returns nil in every process: put follow-up work
that must happen only once in a second job with a single part.

# Shutdowns and crashes

A shutdown never interrupts a call: the process waits for it, up to the drain timeout, and starts no new one. Only an
[Interruptible] function is told of it. The call's context is canceled only when that timeout or the stall limit
expires, or when ownership is lost. Such a call is repeated later, whatever it returns. So is a call that a crash
interrupts, or whose result did not reach etcd before the crash. A call that takes more than half the drain timeout is
logged as a warning, and appears in "tenure partition list" and "tenure doctor".

A call that fails during a shutdown uses no attempt, even with a permanent error, because its destination may be
stopping with the process.

A crash counts as an attempt of every part that was running in the process. After two crashes, or after one if only one
attempt is left, a part runs in isolation, so that a part that needs too much memory does not fail the others.

A call that is canceled by the drain timeout or an etcd outage is not a crash. The process records the cancellation in
etcd once the call has returned and etcd is reachable. If the process exits or another process starts the part before
that is recorded, the call counts as a crash.

# Errors

A call that returns an error or panics is retried in the same process, with exponential backoff:

	the error is                  counts as an attempt   the part fails permanently
	unclassified, or a panic      yes                    after Options.MaxAttempts without a stored step
	tenure.Transient, RetryAfter  no                     never
	tenure.Permanent              yes                    immediately

While Options.Check fails, and until it has passed for a minute, the first row is transient too. That ends after ten
minutes, so that a job with a wrong password still fails.

Joined errors are transient if any of them is, and permanent only if all are. A call that exceeds Options.StallLimit
fails with the class of its error, which is unclassified for nil. [Part].Attempt is the number of the current attempt.

The attempts and the time set by RetryAfter are stored in etcd, so they hold across moves, deploys and crashes.

A part that has failed permanently stays failed, however often the job is run. With Options.RetryFailed, a Job.Run that
starts after the job has ended retries such parts, from their stored cursors and with fresh attempts. A process that
starts or restarts while parts are still open does not. "tenure partition retry" does so at any time, and also ends a
delay.

# Outages and broken machines

From a part's fourth failure in a row, another one takes its slot during each backoff, so a few failing parts do not
hold up the others for long. Run eventually returns an [*Error] for them. A process sets aside at most 4 × Capacity such
parts, and with 5 × Capacity it starts no new one. So whatever the size of the job is, an outage fails at most that many
parts per process in the time that MaxAttempts takes, and none if its errors are transient.

A part uses its attempts in the process that owns it. It waits for a slot there, even if other processes are idle. So
set Options.Check. Without it, one broken machine fails many parts, because that is faster than completing them. If its
errors are transient, it keeps its parts, and the job does not end. Nor does the job end if one part's call hangs in
every process, and ignores its context.

A check needs up to 15 s to notice a fault, and excuses errors for only ten minutes. So if MaxAttempts is low, or an
outage can last longer, also mark its errors as transient.

# Choosing parts

A part should take at least 20 ms if etcd is nearby, and 100 ms if a write takes 5 ms. Each part waits for four writes
to etcd, because parts are not claimed ahead. They start in the byte order of their IDs, so pad numbers with zeros.

A job that works through an inbox keeps the same group, and gives each version of a file its own part ID, such as
"orders.csv@2026-05-01T12:00:00Z". Each Job.Run then handles what is new, and reports the parts that have failed, even
in earlier runs. A part stays in the job after its file is replaced or deleted, so the handler must return nil if that
version no longer exists.
*/
package job
