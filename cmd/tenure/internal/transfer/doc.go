// Package transfer reads and writes the checkpoints that "tenure checkpoint export" and "import" copy, in a file or in
// Azure Blob Storage.
//
// # Files
//
// A file holds one partition per line, as a JSON object:
//
//	{"group":"local/orders/billing","partition":"7","sequence_number":41,"offset":"8589934592","owner_id":"pod-2"}
//	{"group":"local/orders/billing","partition":"8","absent":true}
//
// A line has the fields of a checkpoint in the wire format, with "generation" for "stream", and needs a sequence_number
// or an offset. Or it states with "absent" that there is no checkpoint. For a part of a job, "result" and "attempts"
// are its controls "finished" and "attempts". owner_id and last_modified_time are informational.
//
// A missing value differs from 0 and from an empty string. For an event hub, however, an empty offset counts as
// missing, as do the placeholders that some clients write, unless last_modified_time marks the line as exported.
//
// # Blob Storage
//
// A [Container] holds the checkpoints as the Event Hubs clients keep them.
//
// A checkpoint is an empty blob whose metadata contain the position. Its name is
//
//	namespace/event hub/consumer group/checkpoint/partition
//
// The .NET, Java, JavaScript and Python clients write the name in lowercase. The Go and Rust clients write it as
// configured. A similar blob, with "ownership" instead of "checkpoint", records the partition's owner.
//
// The metadata keys are sequencenumber, a decimal number, and offset, a string (a number before Event Hubs had
// geo-replication). Keys are case-insensitive: older Java clients write SequenceNumber and Offset, and HTTP does not
// preserve case. A value can be absent, empty, or None, which the Python client writes for a missing value. The clients
// for Java and .NET read and write checkpoints without an offset. The others need both values. This package always
// writes a sequence number.
//
// EventProcessorHost, Azure Functions up to version 4 of the extension, and Logstash (plugin 1.5.8) use a legacy
// layout, in which the blob's content is the position as JSON. Its name is consumer group/partition, which Functions
// prefixes with namespace/event hub/. This package does not read these blobs, but reports their partitions.
package transfer
