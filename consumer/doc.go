// Package consumer processes the events of a partitioned stream in a group of processes. It runs the whole loop: it
// reads events, calls your handler, retries, and checkpoints.
//
//	c, err := consumer.New(etcd, stream, consumer.Each(send), nil)
//	...
//	err = c.Run(ctx)
//
// The stream comes from package eventhubs, from [Poll] for a source that is fetched in pages, or from your own
// implementation of [Stream]. Its events need sequence numbers. A source that has only cursors is not a stream: its
// program is a plain balancer.Handler, like examples/polling.
//
// The members of a group share its events, so they must all run the same handler. A second handler needs a second
// group.
//
// # Handlers
//
//   - [Each] suits work that is done per event, such as a request to another service.
//   - [Batch] suits transactions and bulk writes. If a batch fails, it isolates the event that caused the failure.
//   - Package exactlyonce applies events to Postgres exactly once.
//   - [Loop] suits a destination that acknowledges later, and a partition with state, such as an open file. Its
//     function runs for as long as the partition is owned, and receives events itself. It has its own rules for
//     failures.
//
// # Guarantees
//
// Delivery is at least once, and in order within a partition (with [Options].Concurrency, within a key). A rebalance or
// a shutdown repeats no events. A crash repeats the events since the last checkpoint: at most one CheckpointInterval's
// worth or [Options].CheckpointCount events, plus the calls in progress (with a Loop, all events from the oldest
// unacknowledged one). The consumer pauses while it cannot write checkpoints to etcd.
//
// A rebalance or a shutdown never interrupts a handler call: the consumer waits for it, up to the drain timeout. The
// handler's context is canceled only when that timeout or its stall limit expires, or when ownership is lost. The
// events of such a call count as unprocessed, whatever it returns. A call that takes more than half the drain timeout
// is logged as a warning, and appears in "tenure partition list" and "tenure doctor".
//
// # Failures
//
// What happens after a failed call depends on its error. docs/go/failures.md has the table for all callbacks.
//
//   - Any error, or a panic: the event is retried after 1 s, 2 s, and so on up to a minute. It is skipped after
//     [Options].SkipAfter attempts, by default never. [Event].Attempt counts them.
//   - [tenure.Permanent]: the event is skipped without a retry.
//   - [tenure.Transient] and [tenure.RetryAfter]: the call is retried, and does not count as an attempt. RetryAfter
//     delays the event's key. To keep all calls away from a service, remember the time in the handler, and return
//     RetryAfter without calling the service.
//
// A failed batch is halved until the bad event is alone, see [Batch]. StallLimit is the deadline of each call, see
// [Options].
//
// At most [Options].MaxConsecutiveSkips events in a row are skipped, by default ten, even after [tenure.Permanent]. The
// next one is retried, and blocks its partition or key. To filter events, return nil.
//
// Attempts and the delays of RetryAfter survive a move or a deployment, for the 250 oldest failing events of a
// partition. A call that kills the process is not counted. For crashes and resets, see
// docs/go/failures.md#the-owner-changes.
//
// Each skipped event is recorded in etcd and listed by "tenure event list". The record holds the position and the
// error, but not the event itself. For an event hub, "tenure peek" prints it until it expires. To keep it, save it
// with [Handler.OnSkip]. If a reset delivers the event again and it succeeds, its record is deleted.
//
// If all calls fail, a dependency is assumed to be down, and the failing keys take turns with their retries until a
// call succeeds, see docs/go/failures.md#every-call-fails. "tenure partition list" shows the failing event.
//
// A partition does not move because its calls fail. To take partitions from a broken machine, set
// [balancer.Options].Check.
//
// # Failing and slow keys
//
// With [Options].Concurrency, a key that fails or is slow does not hold back the first call for an event of another
// key, and retries use at most half of the calls. The events that pile up behind it do not count against ReadAhead. All
// keys stop only in these cases, which the log, "tenure partition list" and "tenure doctor" report:
//
//   - The waiting events fill the partition's share of [Options].BufferBytes.
//   - The checkpoint's list of handled events reaches 64 KiB, which is about 16,000 holes. A key that has not failed
//     may let it grow to 8 KiB.
//   - Twice as many keys as [Options].ReadAhead are failing.
//   - An event cannot be decoded, see [Event].Err.
//
// Many keys whose first calls are slow to fail also delay the others, because they occupy all calls. Use short
// timeouts.
package consumer
