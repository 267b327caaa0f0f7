package consume

import (
	"bytes"
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/filestream"
)

const (
	// maxUnsaved limits a partition's printed but uncheckpointed lines, as a multiple of CheckpointCount. A fast reader
	// consumes thousands of lines while one checkpoint is in flight.
	maxUnsaved = 32

	// saveInterval is the minimum time between checkpoints triggered by CheckpointCount. A fast reader consumes 1,000
	// lines in a millisecond, and a checkpoint per 1,000 lines would cost as much CPU time as printing them.
	saveInterval = 50 * time.Millisecond
)

// printer prints a file's lines and checkpoints those that the pipe's reader has read: every CheckpointCount lines, and
// at most CheckpointInterval after a line. It keeps printing while a checkpoint is in flight, until CheckpointInterval
// elapses or too many lines are uncheckpointed.
type printer struct {
	*filesConsumer

	owned    *balancer.Partition
	follower *filestream.Follower
	log      *zap.Logger
	encoder  lineEncoder

	lines  []filestream.Line // not yet written
	text   []byte            // a prefix of lines, encoded
	buffer []byte            // backs text

	// Each place follows the last line that was, respectively: written, read, read before the latest chunk, and
	// checkpointed.
	written, read, before, saved filestream.Place

	unread int       // lines between read and written, which form one chunk
	end    int64     // the end of that chunk; see [output.isRead]
	readAt time.Time // when the latest chunk was found to be read

	due    time.Time        // the deadline for the next checkpoint
	saving chan error       // receives the result of the checkpoint in flight; nil if there is none
	began  time.Time        // when the last checkpoint began
	next   filestream.Place // the place that checkpoint covers
}

func (c *filesConsumer) newPrinter(owned *balancer.Partition, follower *filestream.Follower) *printer {
	at := follower.Place()
	return &printer{
		filesConsumer: c, owned: owned, follower: follower, log: c.Log.With(zap.String("partition", owned.ID())),
		encoder: newLineEncoder(owned.ID()), written: at, read: at, before: at, saved: at,
	}
}

// run prints lines until receiving is canceled, and returns that context's error. The final position is checkpointed
// when the partition is released.
func (p *printer) run(ctx, receiving context.Context) error {
	defer p.awaitSaved()

	for {
		if p.saved == p.written && p.saving == nil {
			p.due = time.Now().Add(p.CheckpointInterval)

			// There may be thousands of idle partitions.
			p.buffer = nil
		}

		err := p.print(receiving)
		switch {
		case errors.Is(err, errOutput):
			return err
		case receiving.Err() != nil:
			if err := p.awaitRead(ctx); err != nil {
				return err
			}

			if p.awaitSaved(); p.read != p.saved {
				p.owned.Mark(positionBefore(p.read))
			}

			return receiving.Err()
		case err != nil && !errors.Is(err, context.DeadlineExceeded):
			if err := p.awaitRead(ctx); err != nil {
				return err
			}

			p.awaitSaved()

			// Otherwise every retry would print these lines again.
			p.before = p.read
			p.due = time.Time{}
			return errors.Join(err, p.save())
		}

		if err := p.save(); err != nil {
			return err
		}
	}
}

// print waits for lines and writes some of them. If a checkpoint is due before that, it returns
// [context.DeadlineExceeded] or nil.
func (p *printer) print(receiving context.Context) (err error) {
	waiting, cancel := context.WithDeadline(receiving, p.due)
	defer cancel()

	if len(p.lines) == 0 {
		if p.lines, err = p.follower.Next(waiting); err != nil {
			return err
		}
	}

	if len(p.text) == 0 {
		// Encode large chunks, because the next write has to wait until the reader has consumed this one.
		p.text = p.buffer[:0]
		for i := range min(len(p.lines), maxUnsaved/2*min(p.CheckpointCount, len(p.lines))) {
			p.text = p.encoder.append(p.text, &p.lines[i])
		}

		p.buffer = p.text
	}

	n, end, err := p.out.write(waiting, p.text)
	if n == 0 || err != nil {
		return err
	}

	// A successful write means that the previous chunk has been read.
	p.markRead()
	p.unread = bytes.Count(p.text[:n], []byte("\n"))
	p.end = end
	p.written = p.lines[p.unread-1].After()
	p.text = p.text[n:]
	p.lines = p.lines[p.unread:]

	// An empty slice still refers to its array, so an idle partition would keep the buffer.
	if len(p.text) == 0 {
		p.text = nil
	}

	if len(p.lines) == 0 {
		p.lines = nil
	}

	return nil
}

// markRead records that the pipe's reader has read all written lines.
func (p *printer) markRead() {
	if p.unread > 0 {
		p.out.events.Add(int64(p.unread))
		p.before = p.read
		p.read = p.written
		p.unread = 0
		p.readAt = time.Now()
	}
}

// handled returns the place after the last line that the pipe's reader has handled. The reader may still be working on
// the latest chunk until it reads the next one, or until CheckpointInterval passes without new lines. If it exited now,
// a checkpoint that covers the chunk would lose those lines.
func (p *printer) handled() filestream.Place {
	if p.out.pipe != nil && (p.unread > 0 || len(p.lines) > 0 || time.Since(p.readAt) < p.CheckpointInterval) {
		return p.before
	}

	return p.read
}

// awaitRead waits until the pipe's reader has read all written lines. It fails if ctx is canceled first.
func (p *printer) awaitRead(ctx context.Context) error {
	// The pipe may be full of other output, such as the log. That must not keep an idle partition from draining.
	if p.unread == 0 {
		return p.out.check()
	}

	isRead, err := p.out.awaitRead(ctx, p.end)
	switch {
	case err != nil:
		return err
	case !isRead:
		p.out.logUnread(p.unread)
		return context.Cause(ctx)
	}

	p.markRead()
	return nil
}

// save starts a checkpoint if one is due. It waits for the checkpoint in flight only if that one is taking too long.
func (p *printer) save() error {
	// If the pipe's reader has exited, it may not have handled what it read.
	isRead, err := p.out.isRead(p.end)
	switch {
	case err != nil:
		return err
	case isRead:
		p.markRead()
	}

	if len(p.saving) > 0 {
		p.awaitSaved()
	}

	isDue := !time.Now().Before(p.due)
	handled := p.handled()
	if p.saving == nil {
		switch {
		case handled != p.saved && (isDue || p.isFar(handled, 1) && time.Since(p.began) >= saveInterval):
			done := make(chan error, 1)
			at := positionBefore(handled)
			p.saving = done
			p.next = handled
			p.began = time.Now()

			// A later checkpoint must not cover less.
			p.before = handled
			go func() { done <- p.owned.Checkpoint(at) }() // run waits for it.
		case isDue:
			p.due = time.Now().Add(p.CheckpointInterval)
		}
	}

	if isDue || p.isFar(p.written, maxUnsaved) {
		p.awaitSaved()
	}

	return nil
}

// isFar reports whether at least times × CheckpointCount lines before a place are uncheckpointed. It is also true for a
// replaced file, which restarts at line 0.
func (p *printer) isFar(at filestream.Place, times int64) bool {
	lines := at.Line - p.saved.Line
	return lines < 0 || lines/times >= int64(p.CheckpointCount)
}

// awaitSaved waits for the checkpoint in flight, if any. A failed checkpoint cancels the handler's contexts.
func (p *printer) awaitSaved() {
	if p.saving == nil {
		return
	}

	err := <-p.saving
	p.saving, p.due = nil, p.began.Add(p.CheckpointInterval)
	if err == nil {
		p.saved = p.next
		p.log.Debug("checkpoint written", zap.Int64("sequence_number", p.saved.Line-1))
	}
}
