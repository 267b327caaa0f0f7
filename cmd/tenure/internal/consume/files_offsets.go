package consume

import (
	"context"
	"errors"
	"io/fs"
	"strconv"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// This file finds the offsets that belong to the line numbers of a file.

// HasFileOffset reports whether a position has an offset that [Files] has written.
func HasFileOffset(at tenure.Position) bool {
	p, isExact := parsePlace(at)
	return isExact && p.position().Offset() == at.Offset()
}

// Complete fills in the offset of a line. A checkpoint past the end of its file is returned unchanged.
func (f *Files) Complete(ctx context.Context, c tenure.Checkpoint) (tenure.Checkpoint, error) {
	if c.Position.Offset() != "" || c.Position.SequenceNumber() < 0 {
		return c, nil
	}

	at, isFound, err := f.find(ctx, c.PartitionID, c.Position)
	if isFound {
		c.Position = c.Position.WithOffset(at.position().Offset())
	}

	return c, err
}

// Contradicts implements [Stream].
func (f *Files) Contradicts(ctx context.Context, c tenure.Checkpoint) (bool, error) {
	byNumber, hasLine, err := f.find(ctx, c.PartitionID, tenure.At(c.Position.SequenceNumber()))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}

	if err != nil {
		return false, err
	}

	// A printed event has its offset without the checksum.
	if offset, err := strconv.ParseInt(c.Position.Offset(), 10, 64); err == nil {
		return hasLine && max(offset, 0) != byNumber.offset, nil
	}

	// If the checksum fails, the offset belongs to a file that was replaced since. The reader reports that.
	byOffset, hasOffset, err := f.find(ctx, c.PartitionID, c.Position)
	return hasOffset && byOffset != byNumber, err
}

// find returns the place at which a reader would resume after a position, if the file has it.
func (f *Files) find(ctx context.Context, name string, after tenure.Position) (_ place, isFound bool, _ error) {
	file, err := openLines(ctx, f.dir, name, after)
	if _, isGone := errors.AsType[*consumer.TruncatedError](err); isGone {
		return place{}, false, nil
	}

	if err != nil {
		return place{}, false, err
	}

	defer file.close()

	return file.at, true, nil
}
