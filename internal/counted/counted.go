// Package counted encodes the positions of events that consumer.Poll has numbered, because their source has only a
// cursor for each page. The sequence number of such a position is a running count, and its offset is a [Place]:
//
//	#page:<first>:<last>:<base>:<sum>@<cursor>
//
// See docs/wire-format.md.
package counted

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/tenure-go/tenure"
)

const (
	prefix = "#page:"
	format = prefix + "%d:%d:%x:%x"
)

// Place says how to find numbered events again. The events from Cursor on have the numbers from First on, provided that
// the IDs of those up to Last take the digest from Base to Sum. Last is First-1 if there is no event to compare.
//
// The digest is a chain that continues across pages, so the Base of one place and the Sum of a later one also make a
// valid place.
type Place struct {
	Cursor      string
	First, Last int64
	Base, Sum   uint64
}

// Parse decodes an offset. It reports false for any offset that [Place.String] has not produced.
func Parse(offset string) (Place, bool) {
	if !strings.HasPrefix(offset, prefix) {
		return Place{}, false
	}

	// The cursor may contain '@' too, but the part before it cannot.
	head, cursor, _ := strings.Cut(offset, "@")
	p := Place{Cursor: cursor}
	_, err := fmt.Sscanf(head, format, &p.First, &p.Last, &p.Base, &p.Sum)

	isValid := err == nil && p.First >= 0 && p.Last >= p.First-1
	if !isValid || p.String() != offset {
		return Place{}, false
	}

	return p, true
}

// Is reports whether a position has a place as its offset.
func Is(at tenure.Position) bool {
	_, isPlace := Parse(at.Offset())
	return isPlace
}

// Of returns the place of a position. Any other offset is taken as a cursor from which the count continues.
func Of(at tenure.Position) Place {
	if p, isPlace := Parse(at.Offset()); isPlace {
		return p
	}

	return Place{Last: at.SequenceNumber()}.Turn(at.Offset())
}

// String returns the place as an offset.
func (p Place) String() string {
	return fmt.Sprintf(format+"@%s", p.First, p.Last, p.Base, p.Sum, p.Cursor)
}

// Position returns the position after the event Last.
func (p Place) Position() tenure.Position { return tenure.At(p.Last).WithOffset(p.String()) }

// Beginning returns the place before the event First.
func (p Place) Beginning() Place {
	return Place{Last: p.First - 1, Sum: p.Base}.Turn(p.Cursor)
}

// Next returns the place of the event that follows Last.
func (p Place) Next(id string) Place {
	digest := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, p.Sum), id...))

	p.Last++
	p.Sum = binary.BigEndian.Uint64(digest[:])
	return p
}

// Turn returns the place at which the count continues with the first event from a cursor.
func (p Place) Turn(cursor string) Place {
	return Place{Cursor: cursor, First: p.Last + 1, Last: p.Last, Base: p.Sum, Sum: p.Sum}
}

// Restart returns the position from which all events at a cursor get numbers that a checkpoint has not used.
func Restart(checkpoint tenure.Position, cursor string) tenure.Position {
	p := Of(checkpoint)
	p.Last = max(p.Last, checkpoint.SequenceNumber())

	return p.Turn(cursor).Position().WithGeneration(checkpoint.Generation())
}

// Cover extends the digest of a position to the events up to a later offset. If that offset is not a place, or is
// already covered, it returns the position unchanged.
//
// A checkpoint can list handled events after its position, by their numbers. If the source deletes one of those events,
// the later numbers shift, and the next owner would omit the wrong events. The extended digest lets it notice.
func Cover(at tenure.Position, later string) tenure.Position {
	to, isPlace := Parse(later)
	if !isPlace {
		return at
	}

	p := Of(at)
	if to.Last <= p.Last {
		return at
	}

	p.Last = to.Last
	p.Sum = to.Sum
	return tenure.At(at.SequenceNumber()).WithOffset(p.String()).WithGeneration(at.Generation())
}

// Source returns the position that the source understands: only the cursor, if at has a place, and otherwise at itself.
func Source(at tenure.Position) tenure.Position {
	p, isPlace := Parse(at.Offset())

	switch {
	case !isPlace:
		return at
	case p.Cursor == "":
		// The zero position could mean "start at the latest event" to the source.
		return tenure.Earliest().WithGeneration(at.Generation())
	}

	return tenure.AtOffset(p.Cursor).WithGeneration(at.Generation())
}

// Passed returns how many events lie between the position that [Source] returns and at.
func Passed(at tenure.Position) int64 { return max(0, at.SequenceNumber()-Of(at).First+1) }

// LagFunc counts the events of a partition after a position.
type LagFunc = func(ctx context.Context, partition string, after tenure.Position) (int64, error)

// Lag adapts a function that understands only the source's positions. It asks for the events from the cursor on, and
// subtracts those that the position has passed.
func Lag(ofSource LagFunc) LagFunc {
	return func(ctx context.Context, partition string, after tenure.Position) (int64, error) {
		lag, err := ofSource(ctx, partition, Source(after))
		if err != nil || !Is(after) {
			return lag, err
		}

		return max(0, lag-Passed(after)), nil
	}
}
