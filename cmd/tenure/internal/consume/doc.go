// Package consume implements "tenure consume": as a member of a group, it prints the events of the partitions that it
// owns. It also implements "tenure peek", which prints events in the same format without a group.
//
// Events come from a [Stream], which all commands with --source use. Each kind has its own files here: hub*.go for
// event hubs, files.go for folders.
//
// For a folder of files, each partition has one goroutine, a printer. It encodes the next lines while the pipe's reader
// reads the ones before, and writes checkpoints in the background, which only cover lines that were read. While etcd
// cannot be reached, a checkpoint does not end, and the printer stops within CheckpointInterval, or earlier if the
// reader is fast. That limits how many lines may be printed twice. For event hubs, package balancer/eventhubs does the
// same.
//
// If standard output is a pipe, events count as printed when the pipe's reader has read them. This works on Linux only,
// where a process can ask how much of a pipe is unread. When standard output fails, nothing is checkpointed any more,
// not even events that were read before: the reader may have closed the pipe before it handled them.
package consume
