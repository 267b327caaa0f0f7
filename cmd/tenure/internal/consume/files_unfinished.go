package consume

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

// This file reports last lines without a newline, when a command stops at the end. Many editors save files so. Such a
// line cannot be an event, because its writer may be in the middle of it.

// maxClockSkew is how far the clock of a file server may be ahead of ours.
const maxClockSkew = 5 * time.Minute

// checkLastLines returns an error that names the files whose last lines have no newline. If a file was written since
// the run began, its writer is still at work, so that is only a warning.
func (f *Files) checkLastLines(ctx context.Context, began time.Time) error {
	names, err := f.list(ctx)
	if err != nil {
		return err
	}

	var idle []string
	for _, name := range names {
		isUnfinished, written, err := f.endsMidLine(ctx, name)

		// A time far in the future, as in an archive from another time zone, is no sign of a writer.
		isIdle := written.Before(began) || time.Until(written) > maxClockSkew

		switch {
		case err != nil:
			return err
		case isUnfinished && isIdle:
			idle = append(idle, name)
		case isUnfinished:
			f.warnOfLastLine(name)
		}
	}

	if len(idle) == 0 {
		return nil
	}

	return &problem.Error{
		What: "the last line was not printed, because it has no newline, in: " + inspect.Some(idle, 8),
		Do: advice.Text("If the line is complete, append a newline. If not, wait for its writer. Then run the same " +
			"command again, which continues with that line."),
	}
}

func (f *Files) warnOfLastLine(name string) {
	f.log.Warn("the last line of a file is not printed, because it has no newline", zap.String("partition", name))
}

// endsMidLine reports whether a file has text after its last newline, and when it was last written. A file that was
// deleted has none.
func (f *Files) endsMidLine(ctx context.Context, name string) (isUnfinished bool, written time.Time, err error) {
	// A signal that arrives at the end must not hide the line.
	lines, err := openLines(context.WithoutCancel(ctx), f.dir, name, tenure.Earliest())
	if errors.Is(err, fs.ErrNotExist) {
		return false, written, nil
	}

	if err != nil {
		return false, written, err
	}

	defer lines.close()

	info, err := lines.file.Stat()
	if err != nil {
		return false, written, err //nolint:wrapcheck // It names the path.
	}

	// Windows can save an empty file with a byte order mark.
	const mark = "\ufeff"

	tail := make([]byte, len(mark)+1)
	n, err := lines.file.ReadAt(tail, max(0, info.Size()-int64(len(tail))))
	if err != nil && !errors.Is(err, io.EOF) {
		return false, written, err //nolint:wrapcheck // It names the path.
	}

	isEmpty := n == 0 || string(tail[:n]) == mark
	return !isEmpty && tail[n-1] != '\n', info.ModTime(), nil
}
