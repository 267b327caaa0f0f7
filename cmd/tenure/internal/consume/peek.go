package consume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/shell"
)

// Window selects the events that [Stream.Peek] prints. They start at [Request].From, unless Last is set.
type Window struct {
	Partitions []string // Defaults to all.
	Last       int64    // if positive, start this many events before the end of each partition
	Count      int64    // if positive, stop after this many events in total
	Follow     bool     // wait for new events at the end of each partition
}

// readAhead returns how many partitions may be read concurrently. Their events wait in memory, so it is 1 unless
// those are known to be few, and all are needed.
func (w Window) readAhead() int {
	const maxPartitions, maxEvents = 32, 320

	if w.Last <= 0 || w.Count > 0 {
		return 1
	}

	return int(min(max(maxEvents/w.Last, 1), maxPartitions))
}

// peekable is the part of a stream that [peek] needs.
type peekable struct {
	list     func(context.Context) ([]string, error)
	interval time.Duration // between calls to list, with Follow

	// read emits a partition's events as lines. It starts at from unless w.Last is set, and obeys w.Follow.
	read func(ctx context.Context, partition string, from azeventhubs.StartPosition, w Window, emit emitter) error
}

// emitter prints complete lines. It is safe for concurrent use.
type emitter func(lines []byte) error

// errCountReached stops a peek that has printed [Window].Count events.
var errCountReached = errors.New("all requested events are printed")

// peek prints the events in a window. If ctx is canceled, it returns the cause.
func peek(
	ctx context.Context, to io.Writer, log *zap.Logger, s peekable, from azeventhubs.StartPosition, w Window,
) error {
	ids, err := s.list(ctx)
	if err != nil {
		return err
	}

	for _, id := range w.Partitions {
		if !slices.Contains(ids, id) {
			return problem.Misuse("--partition: the stream has no partition "+shell.Quote(id),
				"Its partitions are: "+cmp.Or(inspect.Some(ids, 16), "none"))
		}
	}

	if len(w.Partitions) > 0 {
		ids = slices.DeleteFunc(ids, func(id string) bool { return !slices.Contains(w.Partitions, id) })
	}

	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)

	var out *output
	out = newOutput(to, log, func() { end(out.failure()) })
	defer out.watchPipe()()

	emit := newEmitter(ctx, out, w.Count)
	if w.Follow {
		s.follow(ctx, end, ids, from, w, emit)
		err = ctx.Err()
	} else {
		err = s.readInOrder(ctx, ids, from, w, emit)
	}

	// If a failed output or another reader has canceled ctx, err says only that, and the cause has the reason.
	hasFailed := err != nil && !errors.Is(err, errCountReached)
	if hasFailed && ctx.Err() != nil {
		err = context.Cause(ctx)
	}

	if file, ok := errors.AsType[*fs.PathError](err); ok && errors.Is(err, errOutput) {
		return &problem.Error{What: "standard output cannot be written", Err: file.Err}
	}

	if errors.Is(err, errCountReached) {
		return nil
	}

	return err
}

// readInOrder prints partitions one after another, up to the first error.
func (s peekable) readInOrder(
	ctx context.Context, ids []string, from azeventhubs.StartPosition, w Window, emit emitter,
) error {
	if w.readAhead() > 1 {
		return s.readConcurrently(ctx, ids, from, w, emit)
	}

	for _, id := range ids {
		if err := s.read(ctx, id, from, w, emit); err != nil {
			return err
		}
	}

	return nil
}

// readConcurrently prints the same, but reads the next partitions meanwhile. Each takes a dozen round trips to a hub.
func (s peekable) readConcurrently(
	ctx context.Context, ids []string, from azeventhubs.StartPosition, w Window, emit emitter,
) error {
	var readers sync.WaitGroup
	defer readers.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	held := make([][]byte, len(ids))
	results := make([]chan error, len(ids))
	start := func(i int) {
		results[i] = make(chan error, 1)
		readers.Go(func() {
			results[i] <- s.read(ctx, ids[i], from, w, func(lines []byte) error {
				held[i] = append(held[i], lines...)
				return nil
			})
		})
	}

	started := 0
	for i := range ids {
		for ; started < min(i+w.readAhead(), len(ids)); started++ {
			start(started)
		}

		readErr := <-results[i]
		if err := cmp.Or(emit(held[i]), readErr); err != nil {
			return err
		}

		held[i] = nil
	}

	return nil
}

// follow reads partitions concurrently until ctx is canceled. It calls end with the first error. Unless the window
// names its partitions, it also reads those that are added later, from their first event.
func (s peekable) follow(
	ctx context.Context, end context.CancelCauseFunc, ids []string, from azeventhubs.StartPosition, w Window, emit emitter,
) {
	var readers sync.WaitGroup
	defer readers.Wait()

	reading := make(map[string]bool)
	start := func(ids []string, from azeventhubs.StartPosition, w Window) {
		for _, id := range ids {
			if !reading[id] {
				reading[id] = true
				readers.Go(func() { end(s.read(ctx, id, from, w, emit)) })
			}
		}
	}

	start(ids, from, w)
	for len(w.Partitions) == 0 && background.Pause(ctx, s.interval) {
		// The error is ignored, because the readers report a stream that is unavailable.
		listed, _ := s.list(ctx)
		start(listed, azeventhubs.StartPosition{Earliest: new(true)}, Window{Follow: true})
	}
}

// newEmitter returns an emitter that returns errCountReached after count lines. A count of 0 means no limit.
func newEmitter(ctx context.Context, out *output, count int64) emitter {
	var mu sync.Mutex
	var printed int64

	return func(lines []byte) error {
		mu.Lock()
		defer mu.Unlock()

		if count > 0 {
			size := 0
			for ; printed < count && size < len(lines); printed++ {
				size += bytes.IndexByte(lines[size:], '\n') + 1
			}

			lines = lines[:size]
		}

		for len(lines) > 0 {
			n, _, err := out.write(ctx, lines)
			if n == 0 {
				return cmp.Or(err, context.Cause(ctx))
			}

			lines = lines[n:]
		}

		if count > 0 && printed == count {
			return errCountReached
		}

		return nil
	}
}
