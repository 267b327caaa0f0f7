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
	// maxUnsaved limits how many printed lines of a partition have no checkpoint, as a multiple of CheckpointCount. A
	// fast reader takes thousands of lines while a checkpoint is being written.
	maxUnsaved = 32

	// saveInterval is the shortest time between two checkpoints because of CheckpointCount. A fast reader takes 1,000
	// lines in a millisecond, and a checkpoint for each 1,000 would need as much processor time as the lines.
	saveInterval = 50 * time.Millisecond
)

// printer prints the lines of a file, and checkpoints those that the pipe's reader has read: when there are
// CheckpointCount of them, and at most CheckpointInterval after a line. It goes on while a checkpoint is being written,
// but stops if CheckpointInterval ends, or if there are too many lines without a checkpoint.
type printer struct {
	*filesConsumer

	owned    *balancer.Partition
	follower *filestream.Follower
	log      *zap.Logger
	encoder  lineEncoder

	lines  []filestream.Line // that are not written yet
	text   []byte            // the first of them, encoded
	buffer []byte            // for text

	// These places are each after the last line that was written, that was read, that was read before the last piece, and
	// that a checkpoint covers.
	written, read, before, saved filestream.Place

	unread int       // lines from read to written. They were written in one piece.
	end    int64     // of that piece, see [output.isRead]
	readAt time.Time // when the last piece was found to be read

	due    time.Time        // when to write a checkpoint at the latest
	saving chan error       // gets the result of the checkpoint that is being written; nil if there is none
	began  time.Time        // when the last checkpoint began
	next   filestream.Place // which it covers
}

func (c *filesConsumer) newPrinter(owned *balancer.Partition, follower *filestream.Follower) *printer {
	at := follower.Place()
	return &printer{
		filesConsumer: c, owned: owned, follower: follower, log: c.Log.With(zap.String("partition", owned.ID())),
		encoder: newLineEncoder(owned.ID()), written: at, read: at, before: at, saved: at,
	}
}

// run prints lines until receiving ends, and returns its error. The last position is checkpointed with the release of
// the partition.
func (p *printer) run(ctx, receiving context.Context) error {
	defer p.awaitSaved()
	for {
		if p.saved == p.written && p.saving == nil {
			p.due = time.Now().Add(p.CheckpointInterval)
			p.buffer = nil // There may be thousands of idle partitions.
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
			p.before, p.due = p.read, time.Time{} // Otherwise they would be printed again with each try.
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
		// Large pieces, because the time until the reader has taken one is lost for the next.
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
	p.markRead() // Otherwise the output would have written nothing.
	p.unread, p.end = bytes.Count(p.text[:n], []byte("\n")), end
	p.written = p.lines[p.unread-1].After()
	p.text, p.lines = p.text[n:], p.lines[p.unread:]
	return nil
}

// markRead notes that the pipe's reader has read all written lines.
func (p *printer) markRead() {
	if p.unread > 0 {
		p.out.events.Add(int64(p.unread))
		p.before, p.read, p.unread, p.readAt = p.read, p.written, 0, time.Now()
	}
}

// handled returns the place after the last line that the pipe's reader has handled. It may still be working on the last
// ones that it has read, until it reads the next ones, or CheckpointInterval has passed without any. If it ended now, a
// checkpoint that covers them would lose them.
func (p *printer) handled() filestream.Place {
	if p.out.pipe != nil && (p.unread > 0 || len(p.lines) > 0 || time.Since(p.readAt) < p.CheckpointInterval) {
		return p.before
	}
	return p.read
}

// awaitRead waits until the pipe's reader has read all written lines. It fails if ctx ends first.
func (p *printer) awaitRead(ctx context.Context) error {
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

// save begins to write a checkpoint if one is due. It waits for the previous one only if that takes too long.
func (p *printer) save() error {
	// If the pipe's reader has ended, it may not have handled what it has read.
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
	isDue, handled := !time.Now().Before(p.due), p.handled()
	if p.saving == nil {
		switch {
		case handled != p.saved && (isDue || p.isFar(handled, 1) && time.Since(p.began) >= saveInterval):
			done, at := make(chan error, 1), positionBefore(handled)
			p.saving, p.next, p.began = done, handled, time.Now()
			p.before = handled                             // A later checkpoint must not cover less.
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

// isFar reports whether there are so many times CheckpointCount lines before a place that no checkpoint covers. A file
// that was replaced begins again at line 0.
func (p *printer) isFar(at filestream.Place, times int64) bool {
	lines := at.Line - p.saved.Line
	return lines < 0 || lines/times >= int64(p.CheckpointCount)
}

// awaitSaved waits until no checkpoint is being written. One that fails cancels the handler's contexts.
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
