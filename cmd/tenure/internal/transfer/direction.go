package transfer

import (
	"cmp"
	"strconv"

	"github.com/tenure-go/tenure"
)

// Direction is how a copy would move a checkpoint.
type Direction int

// The directions. They have the values of [cmp.Compare].
const (
	Back    Direction = -1 // or possibly so, if the positions cannot be compared
	Nowhere Direction = 0
	Forward Direction = 1
)

// DirectionOf compares a stored position, which may be zero, with the one that would replace it. It ignores
// generations, because blobs have none.
func DirectionOf(stored, next tenure.Position) Direction {
	switch {
	case stored.IsZero():
		return Forward
	case stored.HasSequenceNumber() && next.HasSequenceNumber():
		return Direction(cmp.Compare(next.SequenceNumber(), stored.SequenceNumber()))
	case stored.Offset() == next.Offset():
		return Nowhere
	case stored.HasSequenceNumber() && stored.SequenceNumber() < 0:
		return Forward
	}

	// Offsets are numbers, except in a namespace with geo-replication.
	storedOffset, storedErr := strconv.ParseInt(stored.Offset(), 10, 64)
	nextOffset, nextErr := strconv.ParseInt(next.Offset(), 10, 64)
	if storedErr != nil || nextErr != nil {
		return Back
	}

	return Direction(cmp.Compare(nextOffset, storedOffset))
}

// Completes reports whether next has both fields of a position, and stored lacks one.
func Completes(stored, next tenure.Position) bool { return isComplete(next) && !isComplete(stored) }

func isComplete(at tenure.Position) bool { return at.HasSequenceNumber() && at.Offset() != "" }
