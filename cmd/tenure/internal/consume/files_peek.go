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
		interval: sourceInterval, read: f.peekFile,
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
		switch {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			// A deleted file counts as empty.
			return err
		case w.Last > 0:
			start = filestream.AtLine(max(0, end.Line-w.Last))
		case from.SequenceNumber != nil && wanted.Line > end.Line, from.Offset != nil && wanted.Offset > end.Offset:
			// Other files may be longer.
			start = end
		}
	}

	encoder := newLineEncoder(name)
	var text []byte
	each := func(lines []filestream.Line) error {
		text = text[:0]
		for i := range lines {
			line := &lines[i]
			if from.SequenceNumber != nil && line.Number < wanted.Line || from.Offset != nil && line.Offset <= wanted.Offset {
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

		// It was deleted since the listing.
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
