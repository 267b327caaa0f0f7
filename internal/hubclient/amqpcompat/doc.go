// Package amqpcompat converts events that the Event Hubs SDK for Go cannot read, as they are received: events whose
// partition key is a number, and events with a .NET decimal or char as a property. Without the conversion,
// azeventhubs/v2 v2.0.2 drops the former without an error, together with other events received by the same call, and
// fails permanently at the latter.
//
// A [Conn] sits between the network and the SDK. It passes all bytes through unchanged, except for messages that the
// SDK's own decoder rejects or that contain impossible sizes. Most messages need no trial decoding, because a quick
// scan finds only types that the SDK supports. In a rejected message, each unsupported value is replaced by its text.
// If the SDK still rejects the message, it is replaced by one that says so and has the original bytes as its body, see
// [Undecoded].
package amqpcompat
