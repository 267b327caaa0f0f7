// Package blobs reads and writes the checkpoints that the Event Hubs clients keep in a container of Azure Blob Storage.
//
// A checkpoint is an empty blob whose metadata contain the position. Its name is
//
//	namespace/event hub/consumer group/checkpoint/partition
//
// The .NET, Java, JavaScript and Python clients write the name in lowercase. The Go client and older Java clients write
// it as configured. A similar blob, with "ownership" instead of "checkpoint", records the partition's owner.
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
package blobs
