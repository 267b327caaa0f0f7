// Package order checks the positions in a stream's pages. Package consumer enforces these rules, and package
// balancertest uses them to test stream implementations.
package order

import (
	"errors"
	"fmt"

	"github.com/tenure-go/tenure"
)

// Check returns an error unless a page can follow a position. at returns the position of each of its events, and end is
// where reading resumes after it.
func Check(after tenure.Position, events int, at func(i int) tenure.Position, end tenure.Position) error {
	switch {
	case end.IsZero() && events > 0:
		return errors.New("a page with events has no position: set Page.End, or the Position of its last event")
	case end.IsZero():
		return nil
	case events > 0 && end.WithGeneration("") == after.WithGeneration(""):
		return fmt.Errorf("a page with events ends where it began, at %v: want a later position, or it is read forever", end)
	}

	// The events must advance, within one generation.
	last := after
	for i := range events {
		next := at(i)
		if !next.HasSequenceNumber() {
			continue
		}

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
