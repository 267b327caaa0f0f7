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
	owned    *balancer.Partition
	follower *filestream.Follower
	out      *output
	log      *zap.Logger
	encoder  lineEncoder

	checkpointCount    int
	checkpointInterval time.Duration

	// What is yet to be written.
	lines  []filestream.Line
	text   []byte // a prefix of lines, encoded
	buffer []byte // backs text

	// A line passes these places in this order. Each is the place after the last line that has got that far.
	written    filestream.Place // to the output
	read       filestream.Place // by the pipe's reader
	readBefore filestream.Place // and handled: the reader has read a later chunk, or a checkpoint has begun
	saved      filestream.Place // in a checkpoint

	// The latest chunk, which is the lines of one write.
	unread int       // its lines, or 0 once it is read
	end    int64     // its end; see [output.isRead]
	readAt time.Time // when it was found to be read

	// Checkpoints. At most one is in flight.
	due        time.Time        // the deadline for the next one
	saving     chan error       // receives the result of the one in flight; nil if there is none
	saveBegan  time.Time        // when the latest one began
	savingUpTo filestream.Place // what it covers
}

func (c *filesConsumer) newPrinter(owned *balancer.Partition, follower *filestream.Follower) *printer {
	at := follower.Place()

	return &printer{
		owned:              owned,
		follower:           follower,
		out:                c.out,
		log:                c.config.Log.With(zap.String("partition", owned.ID())),
		encoder:            newLineEncoder(owned.ID()),
		checkpointCount:    c.config.CheckpointCount,
		checkpointInterval: c.config.CheckpointInterval,
		written:            at,
		read:               at,
		readBefore:         at,
		saved:              at,
	}
}

// run prints lines until receiving is canceled, and returns that context's error. The final position is checkpointed
// when the partition is released.
func (p *printer) run(ctx, receiving context.Context) error {
	defer p.awaitSaved()

	for {
		// While everything is checkpointed, no checkpoint is due.
		if p.saved == p.written && p.saving == nil {
			p.due = time.Now().Add(p.checkpointInterval)

			// Free the buffer, because there may be thousands of idle partitions.
			p.buffer = nil
		}

		err := p.print(receiving)
		switch {
		case errors.Is(err, errOutput):
			return err
		case receiving.Err() != nil:
			if err := p.markFinalPosition(ctx); err != nil {
				return err
			}

			return receiving.Err()
		case err != nil && !errors.Is(err, context.DeadlineExceeded):
			return p.saveAndFail(ctx, err)
		}

		if err := p.save(); err != nil {
			return err
		}
	}
}

// markFinalPosition waits until all written lines are read, and marks them for the checkpoint of the release.
func (p *printer) markFinalPosition(ctx context.Context) error {
	if err := p.awaitRead(ctx); err != nil {
		return err
	}

	p.awaitSaved()
	if p.read != p.saved {
		p.owned.Mark(positionBefore(p.read))
	}

	return nil
}

// saveAndFail checkpoints all written lines once they are read, and returns readErr. If the file has a line that is
// too long, the handler fails there on each retry. Without this checkpoint, it would print the lines before it again
// each time.
func (p *printer) saveAndFail(ctx context.Context, readErr error) error {
	if err := p.awaitRead(ctx); err != nil {
		return err
	}

	p.awaitSaved()

	// Count all that is read as handled, and make the checkpoint due.
	p.readBefore = p.read
	p.due = time.Time{}

	return errors.Join(readErr, p.save())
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
		for i := range min(len(p.lines), maxUnsaved/2*min(p.checkpointCount, len(p.lines))) {
			p.text = p.encoder.append(p.text, &p.lines[i])
		}

		p.buffer = p.text
	}

	n, end, err := p.out.write(receiving, waiting, p.text)
	if n == 0 || err != nil {
		return err
	}

	// A successful write means that the previous chunk has been read.
	p.noteRead()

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

// noteRead records that the pipe's reader has read all written lines.
func (p *printer) noteRead() {
	if p.unread > 0 {
		p.out.events.Add(int64(p.unread))
		p.readBefore = p.read
		p.read = p.written
		p.unread = 0
		p.readAt = time.Now()
	}
}

// handled returns the place after the last line that the pipe's reader has handled. The reader may still be working on
// the latest chunk until it reads the next one, or until CheckpointInterval passes without new lines. If it exited now,
// a checkpoint that covers the chunk would lose those lines.
func (p *printer) handled() filestream.Place {
	hasMoreLines := p.unread > 0 || len(p.lines) > 0
	mayBeWorking := hasMoreLines || time.Since(p.readAt) < p.checkpointInterval
	if p.out.pipe != nil && mayBeWorking {
		return p.readBefore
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

	p.noteRead()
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
		p.noteRead()
	}

	// Collect the result of a checkpoint that has completed. This does not block.
	if len(p.saving) > 0 {
		p.awaitSaved()
	}

	isDue := !time.Now().Before(p.due)
	handled := p.handled()

	if p.saving == nil {
		isDueByCount := p.isFar(handled, 1) && time.Since(p.saveBegan) >= saveInterval

		switch {
		case handled != p.saved && (isDue || isDueByCount):
			p.startSaving(handled)
		case isDue:
			p.due = time.Now().Add(p.checkpointInterval)
		}
	}

	// If etcd is unreachable and we kept printing, the next owner would print ever more lines again. So stop here.
	if isDue || p.isFar(p.written, maxUnsaved) {
		p.awaitSaved()
	}

	return nil
}

// startSaving starts a checkpoint in the background. [printer.run] waits for it before it returns.
func (p *printer) startSaving(upTo filestream.Place) {
	done := make(chan error, 1)
	p.saving = done
	p.savingUpTo = upTo
	p.saveBegan = time.Now()

	// If upTo covers the latest chunk because the partition was idle, and then new lines arrive, handled returns
	// readBefore again. The next checkpoint must not go back to before that chunk.
	p.readBefore = upTo

	go func() { done <- p.owned.Checkpoint(positionBefore(upTo)) }()
}

// isFar reports whether at least times × CheckpointCount lines before a place are uncheckpointed. It is also true for a
// replaced file, which restarts at line 0.
func (p *printer) isFar(at filestream.Place, times int64) bool {
	lines := at.Line - p.saved.Line
	return lines < 0 || lines/times >= int64(p.checkpointCount)
}

// awaitSaved waits for the checkpoint in flight, if any. A failed checkpoint cancels the handler's contexts.
func (p *printer) awaitSaved() {
	if p.saving == nil {
		return
	}

	err := <-p.saving
	p.saving = nil
	p.due = p.saveBegan.Add(p.checkpointInterval)

	if err == nil {
		p.saved = p.savingUpTo
		p.log.Debug("checkpoint written", zap.Int64("sequence_number", p.saved.Line-1))
	}
}
