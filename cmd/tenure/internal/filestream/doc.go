// Package filestream presents a directory as a partitioned stream: each file is a partition, and each line an event.
//
// A partition is named after its file. Symbolic links to files outside the directory are partitions too. Hidden files,
// compressed files, backups (app.log~) and subdirectories are not.
//
// A line ends with "\n" or "\r\n". Its text excludes that terminator and any leading NUL bytes. An incomplete last line
// is not read until its terminator is written. Lines are numbered from 0 in each file, like events in Event Hubs. A
// line's offset is the byte position at which the next line starts.
//
// A file that still starts with the content already read is the same stream, even if another process reads it or a
// program has saved a longer copy. A [Follower] detects this with the hash in a [Place]. Any other file with that name
// is a new stream: the follower reads it from its first line and logs a warning, because unread lines of the old file
// may be lost. A follower misses changes that are confined to the range between the first KiB and the last KiB read.
//
// A deleted file is read to its end and closed. The rest of it is lost if its follower is closed earlier, or if the
// process is near its limit on open files, because followers then close files that are not growing.
//
// Followers poll file sizes, which works on every operating system and file system; over NFS, they see a change when
// the client's attribute cache expires. File notifications are limited in number and miss writes from other machines.
// With thousands of files, followers poll less often.
package filestream
