// Package order checks the positions in a stream's pages. Package consumer enforces these rules, and package
// balancertest uses them to test stream implementations.
package order

import (
	"fmt"

	"github.com/tenure-go/tenure"
)

// useHandler is the remedy for a source without sequence numbers. Numbers that a program makes up would lose events,
// because the source cannot resume at them.
const useHandler = "a source that has only cursors is not a stream, so do not make up numbers: " +
	"write a plain handler like examples/polling"

// CheckNumbers returns an error unless the events of a page and its end have sequence numbers. A stream that resumes at
// offsets may report an offset alone until it has reached an event. The other arguments are as for [Check].
func CheckNumbers(
	after tenure.Position, events int, at func(i int) tenure.Position, end tenure.Position, resumesAtOffsets bool,
) error {
	for i := range events {
		if next := at(i); !next.HasSequenceNumber() {
			return fmt.Errorf("each event needs a sequence number from its source, but one has %v; %s",
				next, useHandler)
		}
	}

	isAtStartOffset := resumesAtOffsets && events == 0 && after.SequenceNumber() < 0
	if end.IsZero() || end.HasSequenceNumber() || isAtStartOffset {
		return nil
	}

	return fmt.Errorf("a page ends at %v, without a sequence number: set Page.End with tenure.At, or leave it zero; %s",
		end, useHandler)
}

// Check returns an error unless a page that has passed [CheckNumbers] can follow a position. at returns the position of
// each of its events, and end is where reading resumes after it.
func Check(after tenure.Position, events int, at func(i int) tenure.Position, end tenure.Position) error {
	if end.IsZero() {
		return nil
	}

	// The events must advance, within one generation.
	last := after
	for i := range events {
		next := at(i)
		if err := checkGeneration(last, next); err != nil {
			return err
		}

		if next.SequenceNumber() <= max(last.SequenceNumber(), -1) {
			return fmt.Errorf("an event with %v follows %v: want sequence numbers that start at 0 or more and increase",
				next, last)
		}

		last = next
	}

	// The end may lie after the last event, but not before it.
	if err := checkGeneration(last, end); err != nil {
		return err
	}

	if end.HasSequenceNumber() && end.SequenceNumber() < last.SequenceNumber() {
		return fmt.Errorf("a page ends at %v, which is before %v: if the stream has lost events, return a "+
			"TruncatedError", end, last)
	}

	return nil
}

// checkGeneration returns an error if both positions have a generation, and they differ.
func checkGeneration(last, next tenure.Position) error {
	from := last.Generation()
	to := next.Generation()

	if areKnown := from != "" && to != ""; areKnown && from != to {
		return fmt.Errorf("the stream was recreated: generation %q follows %q, which only an empty first page can say",
			to, from)
	}

	return nil
}
