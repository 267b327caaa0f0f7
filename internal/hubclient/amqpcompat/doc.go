// Package amqpcompat rewrites incoming events that the Event Hubs SDK for Go cannot read: events with a numeric
// partition key, and events with a .NET decimal or char as a property. Without the rewrite, azeventhubs/v2 v2.0.2
// silently drops the former, together with other events received by the same call, and fails permanently on the latter.
//
// A [Conn] sits between the network and the SDK. It passes all bytes through unchanged, except for messages that the
// SDK's own decoder rejects or that contain impossible sizes. Most messages need no trial decoding, because a quick
// scan finds only types that the SDK supports. In a rejected message, each unsupported value is replaced by its text.
// If the SDK still rejects the message, it is replaced by a placeholder that carries the reason and has the original
// bytes as its body, see [Undecodable]. In the other direction, a Conn only lowers the frame size that the SDK
// announces.
//
// Code above the SDK cannot do this. It sees only a gap in the sequence numbers, which is normal for a compacted hub,
// or what looks like a network failure. Remove this package once the SDK can decode these types.
package amqpcompat
