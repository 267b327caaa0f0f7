package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// concurrency returns the defects in concurrent handling within a partition.
func concurrency() []Defect {
	const consumer, schedule = "balancer/consumer", "balancer/consumer/internal/schedule"
	scheduler := func(file, before, after string) []build.Edit {
		return []build.Edit{edit(schedule, file, before, after)}
	}
	delivery := func(file, before, after string) []build.Edit {
		return []build.Edit{edit(consumer, file, before, after)}
	}
	histories := Finder{schedule, "TestHistories"}
	return []Defect{
		{"A checkpoint covers the first unhandled event", scheduler("checkpoint.go",
			`			at = e.before`, `			at = e.at`,
		), histories},
		{"A checkpoint inside a page covers all that was read", scheduler("checkpoint.go",
			`			return e.before, ""`, `			return at, ""`,
		), histories},
		{"A drain does not finish the page", scheduler("checkpoint.go",
			`e != nil && e.inPage && `, `e != nil && false && `,
		), histories},
		{"A second move forgets which events are handled and were not read again", scheduler("checkpoint.go",
			`	for _, r := range s.ahead { // The next owner`, `	for _, r := range s.ahead[:0] { // The next owner`,
		), histories},
		{"A key continues after its failed event", scheduler("schedule.go",
			`		case !isFree, e.key.call == nil && keys <= 0:`,
			`		case !isFree && (e.key.failed == nil || e.key.failed == e), e.key.call == nil && keys <= 0:`,
		), histories},
		{"Two concurrent calls receive events with the same key", scheduler("schedule.go",
			`(e.key.call == nil || e.key.call == c)`, `true`,
		), histories},
		{"Later events do not wait for one that cannot be decoded", scheduler("schedule.go",
			`		case e.barrier && (e != s.first || !isFree):`, `		case false:`,
		), histories},
		{"A checkpoint for one call covers events of others", scheduler("schedule.go",
			`	for _, e := range c.events {
		e.stored = true`, `	for e := s.first; e != nil; e = e.next {
		e.stored = true`,
		), histories},
		{"A list of handled events counts for any position", []build.Edit{
			edit("internal/seqset", "seqset.go", `*position != numbers[0]`, `false`),
		}, histories},
		{"Failing keys may take all calls", scheduler("schedule.go",
			`s.retrying < max(1, concurrency/2)`, `s.retrying < concurrency`,
		), Finder{schedule, "TestFailingKeysLeaveCallsToOthers"}},
		{"The calls do not pause in an outage", scheduler("failure.go",
			`all.inARow >= max(minFailures, concurrency)`, `false`,
		), Finder{schedule, "TestOutage"}},
		{"In an outage, each event counts its own failures", scheduler("failure.go",
			`		if s.failures.rounds == 0 || e == s.first {`, `		{`,
		), Finder{schedule, "TestOutage"}},
		{"A new run of the handler forgets which events have failed", scheduler("schedule.go",
			`	if failures.events == nil {`, `	{`,
		), Finder{consumer, "TestAttemptsOutlastARestartOfThePartition"}},
		{"Transient errors count as attempts", scheduler("failure.go",
			`f.count++; class != retry.Transient {`, `f.count++; true {`,
		), Finder{consumer, "TestTransientFailuresSkipNoEvents"}},
		{"A call counts although it was interrupted", delivery("delivery.go",
			`		case d.owned.Err() != nil: // An interrupted`, `		case false: // An interrupted`,
		), Finder{consumer, "TestADrainThatTimesOutKeepsEarlierWork"}},
		{"A checkpoint covers events that the sink has not flushed", delivery("failure.go",
			`	if err := d.flush(); err != nil {
		return err
	}`, `	d.durable = d.handled`,
		), Finder{consumer, "TestSinksGetEachEventOnceWhenTheHandlerFails"}},
		{"The limit on consecutive skips resets with each owner", delivery("skipped.go",
			`d.skips = max(event.InARow, 0)`, `d.skips = 0`,
		), Finder{consumer, "TestConsecutiveSkipsAreCountedAcrossRestarts"}},
		{"A skipped event is forgotten before the sink has flushed it", delivery("skipped.go",
			`	if d.sink != nil {`, `	if false {`,
		), Finder{consumer, "TestSkipped_RecordIsDeletedWhenEventSucceeds"}},
		{"An event of a recreated stream deletes the record of a skipped one", delivery("skipped.go",
			`if exists && !isRecreated {`, `if exists || false && isRecreated {`,
		), Finder{consumer, "TestSkipped_WhichEventIsTheSame"}},
		{"Poll omits events by their numbers although the page has changed", delivery("count.go",
			`c.matches = c.at.Sum == c.from.Sum`, `c.matches = true`,
		), Finder{consumer, "TestPoll_ChangedPageIsRepeated"}},
		{"The digest ends at the checkpoint's position, before its list", delivery("checkpoint.go",
			`if list != "" || !counted.Is(at) {`, `if !counted.Is(at) {`,
		), Finder{consumer, "TestPoll_DigestCoversTheList"}},
		{"The digest ends at the last event, before the end of its page", delivery("checkpoint.go",
			`d.readTo.Offset()`, `d.last.Offset()`,
		), Finder{consumer, "TestPoll_DigestCoversOmittedEvents"}},
		{"A rewind is not stored before the first call", delivery("rewind.go",
			`	if from != d.start {`, `	if false {`,
		), Finder{consumer, "TestALedgerRewinds"}},
		{"A rewind retries skipped events and undoes resets", delivery("rewind.go",
			`rest[1:min(len(rest), readAheadCap)]`, `nil`,
		), Finder{consumer, "TestARewindKeepsSkipsAndResets"}},
		{"A recreated record counts as restored", delivery("rewind.go",
			`stored.Expect(found.ID, found.Name)`, `stored.Expect(stored.Record, found.Name)`,
		), Finder{consumer, "TestAMissingRecordDoesNotRewind"}},
		{"A start against an empty database hides the restore that follows", delivery("rewind.go",
			`Former: m.former,`, ``,
		), Finder{consumer, "TestARecordThatReturnsRewinds"}},
		{"A handler that gets its former name back repeats events", delivery("rewind.go",
			`stored.Expect(found.ID, found.Name)`, `stored.Expect(found.ID, stored.Name)`,
		), Finder{consumer, "TestAlternatingRecordsRepeatNoEffects"}},
		{"Each move of a stream that filters leaves a hole in the record", delivery("rewind.go",
			`d.last = tenure.At(stored.LastEvent)`, `_ = stored`,
		), Finder{consumer, "TestMovesInGapsLeaveNoHoles"}},
	}
}
