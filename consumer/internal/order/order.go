// Package order checks the positions in a stream's pages. Package consumer enforces these rules, and package
// consumertest uses them to test stream implementations.
package order

import (
	"fmt"

	"github.com/tenure-go/tenure"
)

// Error means that a stream has broken the order of its sequence numbers.
type Error struct {
	// Next is the number of an event that does not exceed Last, or that of a page's end that is below it.
	Last, Next int64
}

func (e *Error) Error() string {
	return fmt.Sprintf("the stream has returned sequence number %d after %d, but its numbers must increase",
		e.Next, e.Last)
}

// useHandler is the remedy for a source without sequence numbers. Numbers that a program makes up would lose events,
// because the source cannot resume at them.
const useHandler = "a source that has only cursors is not a stream, so do not make up numbers: " +
	"write a plain handler like examples/polling"

// Check returns an error unless a page can follow a position, which has the reader's generation. at returns the
// position of each of the page's events, and end is where reading resumes after it.
//
// It returns an [*Error] if the numbers are out of order. Any other error means that a position is malformed.
func Check(
	after tenure.Position, events int, at func(i int) tenure.Position, end tenure.Position, acceptsOffsets bool,
) error {
	if end.IsZero() && events == 0 {
		return nil
	}

	last := max(after.SequenceNumber(), -1)
	for i := range events {
		next := at(i)
		if !next.HasSequenceNumber() {
			return fmt.Errorf("each event needs a sequence number from its source, but one has %v; %s", next, useHandler)
		}

		if err := checkGeneration(after, next); err != nil {
			return err
		}

		if next.SequenceNumber() <= last {
			return &Error{Last: last, Next: next.SequenceNumber()}
		}

		last = next.SequenceNumber()
	}

	// A stream that accepts offsets may report an offset alone until it has reached an event.
	isAtStartOffset := acceptsOffsets && last < 0
	if !end.HasSequenceNumber() && !isAtStartOffset {
		return fmt.Errorf("a page ends at %v, without a sequence number: set Page.End with tenure.At, or leave it zero; %s",
			end, useHandler)
	}

	if err := checkGeneration(after, end); err != nil {
		return err
	}

	// The end may lie after the last event, but not before it.
	if end.SequenceNumber() < last {
		return &Error{Last: last, Next: end.SequenceNumber()}
	}

	return nil
}

// checkGeneration returns an error if next states another generation than after.
func checkGeneration(after, next tenure.Position) error {
	if next.Generation() == "" || next.Generation() == after.Generation() {
		return nil
	}

	return fmt.Errorf("the reader states the generation %q, but was opened in %q: only Source.Bounds can change it",
		next.Generation(), after.Generation())
}
