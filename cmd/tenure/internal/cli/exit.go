package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// ErrStopped makes a command that was interrupted by a signal exit with status 130 and no message.
var ErrStopped = errors.New("stopped by a signal")

// Stopped returns ErrStopped if a signal caused err, and err otherwise.
func Stopped(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return ErrStopped
	}

	return err
}

// Exit statuses listed in the help text. Package problem defines the others.
const (
	ExitOK         = 0
	ExitBySignal   = 128 // plus the signal's number
	ExitBrokenPipe = 141 // as shells report a program killed by SIGPIPE
)

// Report prints why the command failed, as text or, with --log-format json, as a log line.
func (a *App) Report(err error) {
	text := a.explainMisplaced(a.completeProse(problem.Describe(err, a.completeAdvice)))
	if a.LogFormat == FormatJSON {
		a.Log.Error("failed", zap.String("error", text))
		return
	}

	// Errors from servers contain carriage returns and tabs, which Printable would garble.
	text = strings.NewReplacer("\r\n", "\n", "\t", "  ").Replace(text)
	for line := range strings.SplitSeq("tenure: "+text, "\n") {
		_, _ = fmt.Fprintln(a.Stderr, screen.Printable(line))
	}
}

// LeaveLimit is how long an exiting command waits to revoke its lease or close a stream.
const LeaveLimit = 5 * time.Second

// UnlessEnded returns err, or nil if ctx is done, which means that a signal stopped a command with no work to
// finish.
func UnlessEnded(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // The cancellation caused the error.
	}

	return err
}

// CloseStream closes a stream, which may be nil, and waits at most [LeaveLimit].
func CloseStream(stream consume.Stream) {
	if stream == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), LeaveLimit)
	defer cancel()

	// The stream was only read, so an error does not matter.
	_ = stream.Close(ctx)
}
