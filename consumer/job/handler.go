package job

import (
	"context"
	"strconv"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/internal/cursor"
	"github.com/tenure-go/tenure/internal/driver"
)

// Part identifies an owned part of a job.
type Part struct {
	Group tenure.Group

	// ID comes from the job's list in etcd, to which every client with access to the prefix can add. This process's source
	// need not have listed it. So treat it as input: open a file through [os.Root], and check or escape it in a URL, a
	// query or a command.
	ID string

	// FencingToken increases with every new ownership of the part, for fencing other systems. A retry in the same process
	// keeps it.
	FencingToken int64

	// Attempt is the number of this attempt, starting at 1. It is one more than the attempts that have counted toward
	// Options.MaxAttempts since the part's last stored step, in any process. So a transient error does not raise it, and
	// the call after a successful step has 1 again. It is 0 if a ledger is opened only for [driver.PartLedger].Done.
	Attempt int

	log *zap.Logger // nil unless a job has created the part
}

// Logger returns the job's logger with the fields "group" and "partition", and "owner" while the part is owned. It is
// never nil: for a part that the program has created itself, it discards everything.
func (p Part) Logger() *zap.Logger {
	if p.log == nil {
		return zap.NewNop()
	}

	return p.log
}

// Handler does the work of a part. Create one with [Whole], [Steps], [Interruptible] or [WithLedger]. Its function is
// called concurrently for different parts.
type Handler struct {
	// Exactly one of these is set.
	step          stepFunc
	interruptible func(ctx context.Context, part Part, call *Call) (done bool, err error)
	openLedger    func(ctx context.Context, part Part) (driver.PartLedger, error)

	cursorProblems []string
}

// stepFunc is one call of a handler. to is the checkpoint to store, or zero to keep the current one.
type stepFunc func(ctx context.Context, part Part, from tenure.Position) (to tenure.Position, done bool, err error)

// Whole returns a handler that processes a part in one call. The part is done when do returns nil. If a part can take
// longer than the drain timeout, use [Steps].
func Whole(do func(ctx context.Context, part Part) error) Handler {
	if do == nil {
		return Handler{}
	}

	return Handler{step: func(ctx context.Context, part Part, _ tenure.Position) (tenure.Position, bool, error) {
		return tenure.Position{}, true, do(ctx, part)
	}}
}

// Steps returns a handler that processes a part in many short calls. step does the next piece of work, advances the
// cursor, and reports whether the part is done. After each call that returns false and no error, the cursor is stored
// as JSON and passed to the next call, in this process or another. The first call receives the zero value, and changes
// made by a failed call are discarded.
//
// [New] rejects a type C that would not survive a JSON round trip, such as a struct with unexported fields. Types with
// a custom JSON encoding are allowed, as C or as a named field. That includes [time.Time], which keeps its nanoseconds
// and UTC offset but not the name of its location, so compare it with Equal.
//
// The part fails permanently if its cursor cannot be stored (it exceeds 64 KiB, or contains invalid UTF-8), or if the
// stored cursor cannot be decoded into C.
func Steps[C any](step func(ctx context.Context, part Part, cursor *C) (done bool, err error)) Handler {
	if step == nil {
		return Handler{}
	}

	return Handler{
		cursorProblems: cursor.Check[C](),
		step: func(ctx context.Context, part Part, from tenure.Position) (to tenure.Position, done bool, err error) {
			c, err := cursor.Decode[C](cursorText(from))
			if err != nil {
				return to, false, tenure.Permanent(err)
			}

			// The final cursor is not stored. If it were, and the part's completion were then lost, the next step would start
			// past the end.
			done, err = step(ctx, part, c)
			if done || err != nil {
				return to, done, err
			}

			text, err := cursor.Encode(c)
			return tenure.AtOffset(text), false, tenure.Permanent(err)
		},
	}
}

// cursorText returns the JSON in a checkpoint. An operator who resets a part may have given a sequence number.
func cursorText(at tenure.Position) string {
	if at.Offset() == "" && at.SequenceNumber() >= 0 {
		return strconv.FormatInt(at.SequenceNumber(), 10)
	}

	return at.Offset()
}
