//go:build integration

package upgrade

import (
	"strconv"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

// consumeUntilStuck starts a faulty consumer, and waits until it has handled all that it can.
func (f *fleet) consumeUntilStuck(v *version) {
	f.t.Helper()

	possible := eachEventOnce(frozenEvents)
	delete(possible, program.SkippedEvent)
	deleteKeyOf(possible, program.DelayedEvent)
	deleteKeyOf(possible, program.FailingEvent)

	f.start(v, "consumer", "-count", strconv.Itoa(frozenEvents), "-faulty")
	f.await("only the faulty events are left", func() bool {
		return f.journal.hasHandled(possible) && f.journal.lastAttempt(program.Fails, program.FailingEvent) >= 3
	})
}

// runHalfOfJob runs a faulty job, and stops it in the middle. One part has then failed permanently, and one has used
// some attempts. Of the others, some are done, some have stored a step, and some have not begun.
func (f *fleet) runHalfOfJob(v *version, flags ...string) {
	f.t.Helper()

	f.openGate(frozenParts / 2)
	p := f.startGatedJob(v, frozenParts, append(flags, "-faulty")...)

	f.await("half of the job is done", func() bool {
		return f.journal.hasHandled(eachStepOnce(2, frozenParts/2)) &&
			len(f.journal.with(program.Waits)) >= program.Capacity-1 &&
			f.journal.lastAttempt(program.Fails, program.FailingStep) >= 3
	})
	f.stop(p)
}
