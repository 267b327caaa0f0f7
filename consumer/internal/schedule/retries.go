package schedule

import (
	"time"

	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// maxRetries limits the failed events that a checkpoint describes, because in an outage each checkpoint repeats them.
const maxRetries = 250

// Retries returns what the next run needs to know about the oldest events that have failed, for the checkpoint.
func (s *Scheduler[E]) Retries() string {
	var entries []record.Retry
	for _, e := range s.failed {
		f := e.failure
		entry := record.Retry{SequenceNumber: e.number, Attempts: f.attempts, Stalled: f.stalled}
		if f.isDelayed {
			entry.Due = f.due
		}

		isNeeded := !e.stored && !entry.IsEmpty()
		if isNeeded && len(entries) <= maxRetries {
			entries = append(entries, entry)
		}
	}

	// The next owner also needs those that this one has not read again yet.
	for _, entry := range s.inherited {
		if entry.SequenceNumber > s.read.SequenceNumber() && len(entries) <= maxRetries {
			entries = append(entries, entry)
		}
	}

	s.omitsRetries = len(entries) > maxRetries
	return record.EncodeRetries(entries[:min(len(entries), maxRetries)])
}

// OmitsRetries reports whether the latest result of [Scheduler.Retries] had no room for all events.
func (s *Scheduler[E]) OmitsRetries() bool { return s.omitsRetries }

// inherit adopts the failures of earlier runs.
func (s *Scheduler[E]) inherit(entries []record.Retry) {
	s.inherited = nil
	s.inheritedInARow = 0

	for _, entry := range entries {
		// The entry is stale if the checkpoint covers its event: an operator has skipped that, or a program that does not
		// know these entries has advanced the position.
		if entry.SequenceNumber <= s.read.SequenceNumber() || seqset.Has(s.ahead, entry.SequenceNumber) {
			continue
		}

		s.inherited = append(s.inherited, entry)

		// During an outage, only the oldest event uses up attempts. If each new owner had to discover the outage for
		// itself, each move would cost all these events an attempt. So they count as failed calls in a row.
		if entry.Attempts > 0 {
			s.inheritedInARow++
		}
	}
}

// restoreFailure gives an event that was just received its failure from an earlier run, if it has one.
func (s *Scheduler[E]) restoreFailure(e *event[E], now time.Time) {
	entry, found := s.takeInherited(e)
	if !found {
		return
	}

	f := s.failureOf(e)
	f.attempts = entry.Attempts
	f.stalled = entry.Stalled
	f.wasAlone = entry.Attempts > 0

	// Ordinary backoff is not inherited, so a deployment with a fix is tried immediately.
	f.due = now
	if entry.Due.After(now) {
		f.due = now.Add(entry.Due.Sub(now)) // on the monotonic clock, like the other due times
		f.isDelayed = true
	}

	f.soonest = f.due
	f.isSkippable = !f.isDelayed
}

// takeInherited removes and returns the inherited entry of an event that was just received.
func (s *Scheduler[E]) takeInherited(e *event[E]) (entry record.Retry, found bool) {
	// Events arrive in order, so those of earlier entries no longer exist.
	for len(s.inherited) > 0 && s.inherited[0].SequenceNumber < e.number {
		s.inherited = s.inherited[1:]
	}

	if len(s.inherited) == 0 || s.inherited[0].SequenceNumber != e.number {
		return entry, false
	}

	entry = s.inherited[0]
	s.inherited = s.inherited[1:]
	return entry, true
}
