//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// loops returns the defects in handlers that own their loop.
func loops() []Defect {
	const consumer = "consumer"
	delivery := func(file, before, after string) []build.Edit {
		return []build.Edit{edit(consumer, file, before, after)}
	}

	return []Defect{
		{"A checkpoint covers events that are received but not acknowledged", delivery("delivery_checkpoint.go",
			`	if d.window.size() > 0 {`, `	if false {`,
		), Finder{consumer, "TestLoop_CheckpointStaysBeforeOldestUnacknowledgedEvent"}},
		{"A drain does not wait for acknowledgements", delivery("loop.go",
			`	err := d.awaitAcks()`, `	var err error`,
		), Finder{consumer, "TestLoop_DrainWaitsForAcknowledgements"}},
		{"A later acknowledgement advances the position", delivery("loop_settled.go",
			`case index == s.firstGap:`, `case index >= s.firstGap:`,
		), Finder{consumer, "TestLoop_CheckpointStaysBeforeOldestUnacknowledgedEvent"}},
		{"An acknowledgement counts although the context is canceled", delivery("loop_acks.go",
			"interrupted.\n	if driver.IsCanceled(", "interrupted.\n	if false && driver.IsCanceled(",
		), Finder{consumer, "TestLoop_IgnoresAcknowledgementsAfterCancellation"}},
		{"A batch that fails as a whole is not bisected", delivery("loop_acks.go",
			`d.raiseSuspect(r.place, delay > 0, retry.IsOnlyCancellation(ctx, r.cause))`, `_ = delay`,
		), Finder{consumer, "TestLoop_BisectsFailedBatch"}},
		{"A throttled loop's window never grows", delivery("loop_throttle.go",
			`max(0, w.throttle.limit(w.from)-w.size())`, `max(0, w.throttle.limit(0)-w.size())`,
		), simulation},
	}
}
