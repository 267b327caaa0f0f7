/*
Package guard runs worker processes and kills each one at its deadline, even if the process that asked for it is
stopped, killed or cut off from the network.

# Overview

The process that needs workers, the supervisor, creates one [Guard]. The guard is a second process: the supervisor's own
executable, which calls [Main]. It starts all workers:

	supervisor ───── orders: start, deadlines, kill ... ───► guard ───► worker, leads a process group
	           ◄──── reports: started, ended                         │    └─ its children
	                                                                 └──► worker ...

The supervisor sends the guard a deadline for each worker, and keeps extending it while it can ([Guard.Start]). At the
deadline, the guard kills the worker's process group with SIGKILL.

# Clocks

A deadline is a reading of [Now]. On Linux this is CLOCK_BOOTTIME, which all processes on a machine share and which
keeps running during a suspend. On macOS it is CLOCK_MONOTONIC_RAW. Go's timers stop during a suspend, so the guard also
reads the clock ten times a second and, on Linux, as soon as the machine resumes.

# States of a worker

	queued ──► starting ──► running ──► exited ──► group empty: reaped
	   │           │           │           │
	   └───────────┴───────────┴───────────┴─── kill order or deadline: SIGKILL to its process group

When a worker exits, the guard sends SIGTERM to the rest of its process group, and SIGKILL a second later unless the
supervisor had asked the worker to exit. The guard reaps the worker last: until then its PID cannot be reused, so a
signal never reaches an unrelated process. The guard adopts the workers' orphans and reaps them when they exit.

# Starts

A single thread starts all workers and lives as long as the guard, because the kernel kills a worker when the thread
that started it exits. The thread blocks until the worker's program is loaded, which can take a long time on a slow
disk. Go's garbage collector would have to wait for the blocked thread, so the guard disables it and collects garbage
between starts. The guard keeps enforcing deadlines while the thread is blocked.

A worker's startup ends when it first blocks. Concurrent startups are limited to the number of CPUs, because the
supervisor needs CPU time to renew its lease. If the program starts up within milliseconds, the limit grows up to
fourfold. The guard does not start a worker once more than half of its deadline's time has elapsed, counted from the
first start order with that deadline.

# Failures

  - The supervisor is stopped or too busy: the last deadlines apply.
  - The supervisor dies: the guard sends SIGTERM to the workers, because their checkpoints can no longer be stored, and
    SIGKILL at their deadlines. It immediately kills workers that were draining or had already received SIGTERM.
  - The guard gets SIGTERM or a similar signal: it keeps running, and reports the signal, because the workers have
    probably got it too ([Process.Signaled]).
  - The guard is killed: the kernel (on Linux) and the supervisor kill all process groups. The supervisor starts another
    guard for the next worker.
  - The guard is suspended (SIGSTOP): the supervisor sends SIGCONT with each message, and on Linux the kernel does so
    when the supervisor dies.
  - A killed process does not exit because it is blocked on a disk: after a few seconds the guard reports the worker as
    failed, and the supervisor stops waiting. The process executes no further instruction of its program. If the
    supervisor is dead, the guard holds its lock until the lease has expired, because the disk request may still
    complete.

# Limitations

A process that leaves the worker's process group, such as a daemon, is not killed. Neither is one that gains privileges
which the guard lacks, for example with sudo. If the guard and the supervisor are both stopped, workers keep running. On
macOS workers also keep running if both are killed.
*/
package guard
