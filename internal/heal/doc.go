// Package heal keeps a running group from starting over if etcd comes back empty.
//
// To its processes, the group would look new. A consumer would repeat its whole retention, and one that starts at the
// latest event would skip events. But each process knows the checkpoints of its own partitions. So before it claims
// anything under a new lease, it takes two steps:
//
//  1. If it is the first with proof of the loss, it pauses all partitions of the group, and deletes the checkpoints
//     that new processes have stored for them (pause.go).
//  2. It puts back the checkpoints of the partitions that it has owned, and lifts their pauses (putback.go).
//
// Without the first step, the first process to return would start the partitions of the others. With it, processes may
// return in any order, and a partition whose owner never does stays paused until an operator decides.
//
// The proof is a revision that has gone back. A cluster's ID proves nothing: nodes with the same flags keep it, and a
// documented restore changes it. That restore raises the revision, so this package leaves it alone, unless its snapshot
// lacks a member's whole group.
package heal
