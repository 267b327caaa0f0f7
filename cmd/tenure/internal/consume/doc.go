// Package consume implements "tenure consume", which joins a group and prints the events of the partitions that it
// owns, and "tenure peek", which prints events in the same format without joining.
//
// Events come from a [Stream], the interface behind every command's --source flag. hub*.go implements it for event
// hubs, and files*.go for directories.
//
// For a directory, each partition has one goroutine, a printer. It encodes the next lines while the pipe's reader
// consumes the previous ones, and checkpoints in the background, covering only lines that have been read. While etcd is
// unreachable, the checkpoint blocks, and the printer stops within CheckpointInterval, or sooner if the reader is fast.
// That bounds the number of lines printed twice. For event hubs, package balancer/eventhubs does the same.
//
// If standard output is a pipe, an event counts as printed once the pipe's reader has read it. This works only on
// Linux, which reports the unread bytes of a pipe to its writer. After standard output fails, nothing more is
// checkpointed, not even events that were already read: the reader may have closed the pipe without handling them.
package consume
