// Package demo implements "tenure demo". The members of one group share the partitions of a stream while one member
// joins, one is drained, one is killed, and one is paused for longer than its lease. Nothing is simulated: etcd is
// embedded in the demo's process, the stream is a directory of files, and each member is a "tenure consume" process
// whose standard output the demo reads.
//
// Each change is one phase. A phase makes the change, then waits until the members share the partitions equally and
// have printed all events appended so far. All effects of a change are therefore attributed to its phase.
//
// The tracker records which events are appended, which events each member prints, and each revision of the group's
// records in etcd. From these it checks that:
//
//   - Each appended event is printed, and planned changes repeat none.
//   - A member starts each partition at the checkpoint that was current when it claimed the partition.
//   - Only a partition's owner writes its checkpoints, and they never move backwards.
//   - A change moves only as many partitions as necessary.
//
// If a check fails, the demo fails and keeps the members' logs.
package demo
