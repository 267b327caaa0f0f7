package consume

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/cmd/tenure/internal/filestream"
)

// Peek implements [Stream].
func (f *Files) Peek(ctx context.Context, to io.Writer, w Window) error {
	return peek(ctx, to, f.log, peekable{
		list: func(context.Context) ([]string, error) {
			names, _, err := f.Partitions()
			return names, err
		},
		interval: sourceInterval,
		read:     f.peekFile,
	}, f.start, w)
}

func (f *Files) peekFile(
	ctx context.Context, name string, from azeventhubs.StartPosition, w Window, emit emitter,
) error {
	wanted, err := placeAt(from)
	if err != nil {
		return err
	}

	start := wanted
	if w.Last > 0 || from.SequenceNumber != nil || from.Offset != nil {
		end, err := f.End(ctx, name)
		isLinePastEnd := from.SequenceNumber != nil && wanted.Line > end.Line
		isOffsetPastEnd := from.Offset != nil && wanted.Offset > end.Offset

		// A file that was deleted since the listing counts as empty.
		switch {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		case w.Last > 0:
			start = filestream.AtLine(max(0, end.Line-w.Last))
		case isLinePastEnd, isOffsetPastEnd:
			// The position applies to all files, and others may be longer, so this is no error. Start at the end, and skip
			// lines until the file has grown that far.
			start = end
		}
	}

	encoder := newLineEncoder(name)
	var text []byte
	each := func(lines []filestream.Line) error {
		text = text[:0]
		for i := range lines {
			line := &lines[i]
			isBeforeLine := from.SequenceNumber != nil && line.Number < wanted.Line
			isBeforeOffset := from.Offset != nil && line.Offset <= wanted.Offset
			if isBeforeLine || isBeforeOffset {
				continue
			}

			text = encoder.append(text, line)
		}

		return emit(text)
	}

	if !w.Follow {
		if err := f.Read(ctx, name, start, each); !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		// The file was deleted since the listing.
		return nil
	}

	follower, err := f.Follow(ctx, name, start)
	if err != nil {
		return err
	}
	defer follower.Close()

	for {
		lines, err := follower.Next(ctx)
		if err == nil {
			err = each(lines)
		}

		if err != nil {
			return err
		}
	}
}
