package record

import "github.com/tenure-go/tenure"

// Records, the command's JSON output and the Event Hubs SDKs represent a position as two nullable fields.

// NullableNumber returns a position's sequence number, or nil if it has none.
func NullableNumber(at tenure.Position) *int64 {
	if !at.HasSequenceNumber() {
		return nil
	}

	return new(at.SequenceNumber())
}

// NullableOffset returns a checkpoint's offset, which may be empty, or nil if it has none.
func NullableOffset(c tenure.Checkpoint) *string {
	if c.Position.Offset() == "" && !c.EmptyOffset {
		return nil
	}

	return new(c.Position.Offset())
}

// WithNullable returns c with the given sequence number and offset. It keeps the generation.
func WithNullable(c tenure.Checkpoint, sequenceNumber *int64, offset *string) tenure.Checkpoint {
	var at tenure.Position
	if sequenceNumber != nil {
		at = tenure.At(*sequenceNumber)
	}

	if offset != nil {
		at = at.WithOffset(*offset)
	}

	c.Position = at.WithGeneration(c.Position.Generation())
	c.EmptyOffset = offset != nil && *offset == ""
	return c
}

// HasPosition reports whether a checkpoint has a sequence number or an offset, as each record must.
func HasPosition(c tenure.Checkpoint) bool { return !c.Position.IsZero() || c.EmptyOffset }
