// Package consume implements "tenure consume", which joins a group and prints the events of the partitions that it
// owns, and "tenure peek", which prints events in the same format without joining.
//
// Events come from a [Stream], the interface behind every command's --source flag. hub*.go implements it for event
// hubs, and files*.go for directories. Both consume through package consumer, with the handler in printer.go.
//
// If standard output is a pipe, an event counts as printed once the pipe's reader has read it. This works only on
// Linux, which reports the unread bytes of a pipe to its writer. After standard output fails, no further event counts
// as printed. If it is a regular file, it is synced before each checkpoint.
package consume
