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
	                         └─────────── descriptor 4: answers ◄───────┘

All workers run under a second process, the guard (see package guard), which kills them when the lease can no longer be
trusted.

Many launchers do not pass descriptors 3 and 4 on to their programs. Those programs open them through the supervisor's
/proc directory instead. So the supervisor reads on when no process has descriptor 3 open, until all processes of the
worker's group have exited.

# States

	running ── exits ───────────────────────────► exited ──► group empty ──► descriptor 3 read to its end
	  │                                            ▲  ▲
	  ├── partition draining: SIGTERM ─────────────┘  │
	  │     SIGKILL when the drain times out          │
	  └── partition lost: SIGTERM ────────────────────┘
	        SIGKILL after StopTimeout

A job has the rule of job.Whole: a drain sends no signal, and exit status 0 means that the part is done. The worker is
signaled only when the ownership ends, and then its exit does not count. Workers that can stop midway
(Options.Interruptible) get SIGTERM at a drain, and report on descriptor 3 that their part is done. In neither case does
the meaning of an exit depend on whether a drain had begun.

When the worker has exited, the other processes of its group get SIGTERM. If a drain has signaled the worker, they have
until the drain times out, because many launchers exit before their programs do. Otherwise they have a second. The
partition is released after everything that they wrote to descriptor 3 has been read. A daemon that has left the group
may still have it open.

# Checkpoints

One checkpoint is written at a time. Lines that arrive during the write are queued, and the next write stores only the
newest of them. Each line gets its own answer. Unread answers are kept as runs of equal outcomes. When there are more
than 1,024 runs, the oldest are dropped.

Descriptor 4 ends when the worker can expect no more answers: it has closed descriptor 3, or all its threads wait for
descriptor 4 although it should exit (see onlyReads). Otherwise a program that reads its answers to the end would never
exit.

# Guarantees

  - All processes of the worker's group have exited before Handle returns, and before the lease can expire. So no two
    workers of a partition run at the same time. Package guard lists the exceptions.
  - All checkpoints that a worker wrote before it exited are stored in the order of their lines, unless the partition
    was lost.
*/
package supervise
