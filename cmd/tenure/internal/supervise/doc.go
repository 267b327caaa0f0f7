/*
Package supervise runs a worker process for each partition that a member owns. "tenure run" uses it to handle partitions
with a program instead of a balancer.Handler in Go.

# Overview

A worker can be any program. Its environment names the partition and the position to start from. It writes checkpoints
as lines to descriptor 3, and reads their outcomes from descriptor 4. docs/worker-protocol.md has the details.

	                    environment: partition, position, fence
	balancer ── Handle ──► worker ──── descriptor 3: checkpoints ───► relay ◄──► Partition.Checkpoint
	                         ▲  │                                       │
	                         │  └ descriptors 1, 2 ──► output           │
	                         └─────────── descriptor 4: responses ◄─────┘

All workers run under a second process, the guard (see package guard), which kills them when the lease can no longer be
trusted. The program of [Supervisor.Check] runs under a guard of its own, which kills it at its time limit.

Many launchers do not pass descriptors 3 and 4 on to their programs, which open them through the supervisor's /proc
directory instead. The supervisor therefore keeps reading even when no process has descriptor 3 open, until the worker's
whole process group has exited.

# States

	running ── exits ───────────────────────────► exited ──► group empty ──► descriptor 3 read to EOF
	  │                                            ▲  ▲
	  ├── partition draining: SIGTERM ─────────────┘  │
	  │     SIGKILL when the drain times out          │
	  └── partition lost: SIGTERM ────────────────────┘
	        SIGKILL after StopTimeout

Jobs follow the rule of job.Whole: a drain sends no signal, and exit status 0 means that the part is done. The worker is
signaled only when ownership is lost, and then its exit status is ignored. The status is also ignored if a service
manager has signaled all processes, see signals.go. Workers that can stop midway (Options.Interruptible) get SIGTERM on
a drain, and report completion on descriptor 3. In neither case does the meaning of an exit depend on whether a drain
had begun.

When the worker exits, the rest of its process group gets SIGTERM. If a drain signaled the worker, those processes have
until the drain timeout, because many launchers exit before their programs do. Otherwise they have one second. The
partition is released once everything that they wrote to descriptor 3 has been read. A daemon that has left the process
group may still hold the descriptor open.

# Checkpoints

One checkpoint is written at a time. Lines that arrive during the write are queued, and the next write stores only the
newest of them. Each line gets its own response. Unread responses are kept in batches of equal outcomes. When there are
more than 1,024 batches, the oldest are dropped.

The supervisor closes descriptor 4 when the worker has closed descriptor 3 and has all its responses. A worker that
reads them until EOF without closing descriptor 3 never exits, so the report of a slow call names that cause.

# Guarantees

  - All processes of the worker's group have exited before Handle returns, and before the lease can expire. So no two
    workers of a partition run at the same time. Package guard lists the exceptions.
  - All checkpoints that a worker wrote before it exited are stored in the order of their lines, unless the partition
    was lost or the worker's standard output could not be printed.
  - A checkpoint is stored only after the complete lines that the worker wrote before it to descriptor 1 are printed,
    and a part is done only after all of its output is. See stdoutCopier.
*/
package supervise
