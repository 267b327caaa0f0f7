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
	histories := Finder{schedule, "TestScheduler_RandomHistories"}
	return []Defect{
		{"A checkpoint covers the first unhandled event", scheduler("checkpoint.go",
			`			at = e.before`, `			at = tenure.At(e.number)`,
		), histories},
		{"A checkpoint without a list covers all that was read", scheduler("checkpoint.go",
			`			return e.before, ""`, `			return at, ""`,
		), histories},
		{"A second move forgets which events are handled and were not read again", scheduler("checkpoint.go",
			`	for _, r := range s.ahead {`, `	for _, r := range s.ahead[:0] {`,
		), histories},
		{"A key continues after its failed event", scheduler("schedule.go",
			`		if e.stored {
			s.dequeue(k)`, `		if e.stored = e.stored || e.failure != nil; e.stored {
			s.dequeue(k)`,
		), histories},
		{"Two concurrent calls receive events with the same key", scheduler("key.go",
			`	if k := s.keys[name]; k != nil {`, `	if k := s.keys[name]; k != nil && k.inCall == 0 {`,
		), histories},
		{"Later events do not wait for one that cannot be decoded", scheduler("next.go",
			`e.number >= s.barriers[0].number`, `e.number == s.barriers[0].number`,
		), histories},
		{"A checkpoint for one call covers events of others", scheduler("schedule.go",
			`	for _, e := range c.events {
		e.stored = true`, `	for e := s.first; e != nil; e = e.next {
		e.stored = true`,
		), histories},
		{"A list of handled events counts for any position", []build.Edit{
			edit("internal/seqset", "seqset.go", `*position != numbers[0]`, `false`),
		}, histories},
		{"Failing keys may take all calls", scheduler("next.go",
			`s.retrying < max(1, s.config.Concurrency/2)`, `s.retrying < s.config.Concurrency`,
		), Finder{schedule, "TestScheduler_FailingKeysLeaveCallsToOthers"}},
		{"Retries are not limited in an outage", scheduler("next.go",
			`	if s.isDown() && len(s.suspended) > 1 {`, `	if false {`,
		), Finder{schedule, "TestScheduler_OutageSkipsNoEvent"}},
		{"In an outage, each event counts its own failures", scheduler("failure.go",
			`	if !s.isDown() {`, `	if true {`,
		), Finder{schedule, "TestScheduler_OutageSkipsNoEvent"}},
		{"Events behind a failing key count against ReadAhead", delivery("buffer.go",
			`events - d.schedule.Held()`, `events`,
		), Finder{consumer, "TestFailingKey_Webhooks"}},
		{"Other keys wait while a key catches up", scheduler("key.go",
			`	if k.held > 0 && k.held >= k.length {
		s.hold(k, k.length-1)`, `	if k.held > 0 {
		s.hold(k, 0)`,
		), Finder{consumer, "TestFailingKey_Webhooks"}},
		{"Other keys wait if a partition moves while a key catches up", scheduler("key.go",
			`k.isFailing() || isInList`, `k.isFailing()`,
		), Finder{consumer, "TestFailingKey_Webhooks"}},
		{"The list of handled events grows without a limit", scheduler("checkpoint.go",
			`s.listBytes >= fullList`, `false`,
		), Finder{consumer, "TestFailingKey_LimitIsPublished"}},
		{"A new run of the handler forgets which events have failed", scheduler("schedule.go",
			`	s.inherit(failed)`, `	s.inherit(nil)`,
		), Finder{consumer, "TestRetries_OutlastPartitionRestart"}},
		{"A requested delay is stored only with the next success", delivery("failure.go",
			`delay > 0 || bringsSkipCloser`, `delay < 0 || bringsSkipCloser`,
		), Finder{consumer, "TestRetries_OutlastProcesses"}},
		{"A stored attempt counts as progress", delivery("failure.go",
			`d.run.Amend(d.progressFunc)`, `d.run.MarkFunc(d.progressFunc)`,
		), Finder{consumer, "TestRetries_AreNoProgress"}},
		{"A rewind forgets the requested delays", delivery("rewind.go",
			`	// Events that do not fit in the list`, `	from.State.Retries = "" //`,
		), Finder{consumer, "TestRetries_SurviveRewind"}},
		{"Transient errors count as attempts", scheduler("failure.go",
			`class != retry.Transient && s.usesAttempts(e)`, `s.usesAttempts(e)`,
		), Finder{consumer, "TestSkip_IgnoresTransientFailures"}},
		{"A call counts although it was interrupted", delivery("call.go",
			`		case isInterrupted:`, `		case isInterrupted && false:`,
		), Finder{consumer, "TestDrain_TimeoutKeepsEarlierWork"}},
		{"A call starts without reading the trust clock", delivery("call.go",
			`		if d.owned.Err() != nil {`, `		if runstate.IsCanceled(d.owned) {`,
		), Finder{consumer, "TestEach_StartsNoCallAfterSuspend"}},
		{"The limit on consecutive skips resets with each owner", delivery("delivery.go",
			`d.failures.skipsInARow = max(d.start.State.Skips, 0)`, `d.failures.skipsInARow = 0`,
		), Finder{consumer, "TestSkip_ConsecutiveCountSurvivesRestarts"}},
		{"An event of a recreated stream deletes the record of a skipped one", delivery("skipped.go",
			`if d.isOfRun(event) && event.SequenceNumber >`, `if event.SequenceNumber >`,
		), Finder{consumer, "TestSkipped_EventIdentity"}},
		{"A rewind is not stored before the first call", delivery("rewind.go",
			`	if from != d.progress.stored {`, `	if false {`,
		), Finder{consumer, "TestRewind_IsStoredBeforeFirstCall"}},
		{"A rewind undoes resets", delivery("rewind.go",
			`rest[1:]`, `nil`,
		), Finder{consumer, "TestRewind_KeepsSkipsAndResets"}},
		{"A recreated record counts as restored", delivery("rewind.go",
			`stored.Expect(found.ID, found.Name)`, `stored.Expect(stored.Record, found.Name)`,
		), Finder{consumer, "TestRewind_NotForMissingRecord"}},
		{"A start against an empty database hides the restore that follows", delivery("summarizer.go",
			`Former:     s.former,`, ``,
		), Finder{consumer, "TestRewind_WhenRecordReturns"}},
		{"A handler that gets its former name back repeats events", delivery("rewind.go",
			`stored.Expect(found.ID, found.Name)`, `stored.Expect(found.ID, stored.Name)`,
		), Finder{consumer, "TestRewind_AlternatingRecordsRepeatNoEffects"}},
		{"Each move of a stream that filters leaves a hole in the record", delivery("rewind.go",
			`d.buffer.lastEvent = tenure.At(stored.LastEvent)`, `_ = stored`,
		), Finder{consumer, "TestLedger_MovesInGapsLeaveNoHoles"}},
	}
}
