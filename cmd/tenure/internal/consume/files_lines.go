package consume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

const (
	maxLine     = 1 << 20   // bytes, including the newline: about the maximum size of an event in Event Hubs
	readSize    = 128 << 10 // bytes to read at a time, unless a line is longer
	checkedSize = 256       // bytes before a place that its checksum covers

	// lastLine stands for the number of a file's last complete line.
	lastLine = math.MaxInt64
)

// line is a complete line of a file.
type line struct {
	end  place
	text []byte // without a byte order mark, and without "\n" or "\r\n"
}

// lineEvent converts a line to its printed form.
func lineEvent(partition string, from line) *event {
	e := &event{Partition: partition, SequenceNumber: from.end.number, Offset: strconv.FormatInt(from.end.offset, 10)}
	e.setBody(from.text)
	return e
}

// place is the end of a line.
type place struct {
	number int64 // of the line, or -1 at the start of the file
	offset int64 // of the next line

	// If a file is truncated and grows back while no member reads it, its size shows nothing, and the new lines before
	// the offset would be missed. So a place also has the checksum of the bytes before it.
	checksum uint32
}

// position returns the place as a position, with an offset such as "41500@9f86d081".
func (p place) position() tenure.Position {
	return tenure.At(p.number).WithOffset(fmt.Sprintf("%d@%08x", p.offset, p.checksum))
}

// parsePlace is the inverse of [place.position]. It returns false for any other position, such as an operator's.
func parsePlace(at tenure.Position) (place, bool) {
	offsetText, checksumText, _ := strings.Cut(at.Offset(), "@")
	offset, offsetErr := strconv.ParseUint(offsetText, 10, 62)
	checksum, checksumErr := strconv.ParseUint(checksumText, 16, 32)

	p := place{number: at.SequenceNumber(), offset: int64(offset), checksum: uint32(checksum)}
	return p, offsetErr == nil && checksumErr == nil
}

// checksumOf returns the checksum of the place at the end of data.
func checksumOf(data []byte) uint32 { return crc32.ChecksumIEEE(data[max(0, len(data)-checkedSize):]) }

// lineFile is an open file, and a place in it.
type lineFile struct {
	file *os.File
	at   place
}

// openLines opens a partition's file after a position. The error wraps a [consumer.TruncatedError] if the file no
// longer has that position.
func openLines(ctx context.Context, dir, name string, after tenure.Position) (*lineFile, error) {
	path := filepath.Join(dir, name)

	// Names also come from etcd. A client that can write there must not make us read ../../etc/passwd.
	if !isPartitionName(name) {
		return nil, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}
	}

	// Without O_NONBLOCK, opening a named pipe would block until it has a writer.
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0) //nolint:gosec // See above.
	if err != nil {
		return nil, err //nolint:wrapcheck // It names the path.
	}

	f := &lineFile{file: file, at: place{number: -1}}
	if err := f.seek(ctx, after); err != nil {
		f.close()
		return nil, err
	}

	return f, nil
}

func (f *lineFile) close() {
	// The file was only read, so an error does not matter.
	_ = f.file.Close()
}

// seek moves from the start of the file to a position.
func (f *lineFile) seek(ctx context.Context, to tenure.Position) error {
	if !to.HasSequenceNumber() && !to.IsZero() {
		return fmt.Errorf("the checkpoint has only %v, but a file needs a line number: reset it to sequence:N", to)
	}

	if at, isExact := parsePlace(to); isExact {
		f.at = at
		_, _, err := f.read(ctx, 0)
		return err
	}

	if err := f.skipTo(ctx, to.SequenceNumber()); err != nil {
		return err
	}

	if f.at.number < to.SequenceNumber() {
		return fmt.Errorf("%s has no line %d: %w", f.file.Name(), to.SequenceNumber(),
			&consumer.TruncatedError{Last: f.at.number})
	}

	return nil
}

// skipTo moves forward to the end of a line, or of the last complete one. It passes lines of any length, so that an
// operator can skip one that is too long.
func (f *lineFile) skipTo(ctx context.Context, number int64) error {
	buffer := make([]byte, readSize)
	for offset := f.at.offset; f.at.number < number; offset += readSize {
		n, err := f.file.ReadAt(buffer, offset)
		if err != nil && !errors.Is(err, io.EOF) {
			return err //nolint:wrapcheck // It names the path.
		}

		end := offset
		for text := range bytes.Lines(buffer[:n]) {
			end += int64(len(text))
			if text[len(text)-1] == '\n' && f.at.number < number {
				f.at = place{number: f.at.number + 1, offset: end}
			}
		}

		if n < readSize || ctx.Err() != nil {
			break
		}
	}

	before := buffer[:min(f.at.offset, checkedSize)]
	_, err := f.file.ReadAt(before, f.at.offset-int64(len(before)))
	f.at.checksum = checksumOf(before)

	return errors.Join(err, ctx.Err())
}

// next returns the next complete lines, and moves past them. It returns none at the end of the file.
func (f *lineFile) next(ctx context.Context) ([]consumer.Event[line], error) {
	isInLongLine := func(text []byte, size int) bool { return len(text) == size && bytes.IndexByte(text, '\n') < 0 }

	data, end, err := f.read(ctx, readSize)
	if err == nil && isInLongLine(data[end:], readSize) {
		data, end, err = f.read(ctx, maxLine)
	}

	if err != nil {
		return nil, err
	}

	if isInLongLine(data[end:], maxLine) {
		return nil, tenure.Permanent(fmt.Errorf("line %d of %s is longer than the maximum of %d bytes. "+
			"To make a group skip it, run: tenure checkpoint reset GROUP PARTITION --to sequence:%[1]d --force",
			f.at.number+1, f.file.Name(), maxLine))
	}

	// Offsets count the file's bytes, so it cannot be decoded like a file that is read as a whole.
	isUTF16 := bytes.HasPrefix(data, []byte("\xff\xfe")) || bytes.HasPrefix(data, []byte("\xfe\xff"))
	if f.at.offset == 0 && isUTF16 {
		return nil, tenure.Permanent(fmt.Errorf("%s is in UTF-16: save it as UTF-8", f.file.Name()))
	}

	var events []consumer.Event[line]
	for text := range bytes.Lines(data[end:]) {
		body, isComplete := bytes.CutSuffix(text, []byte("\n"))
		if !isComplete || len(events) == maxBatch {
			break
		}

		end += len(text)
		f.at = place{number: f.at.number + 1, offset: f.at.offset + int64(len(text)), checksum: checksumOf(data[:end])}

		body = bytes.TrimPrefix(body, []byte("\ufeff"))
		value := line{end: f.at, text: bytes.TrimSuffix(body, []byte("\r"))}
		events = append(events, consumer.Event[line]{Value: value, Position: f.at.position(), Size: len(text)})
	}

	return events, nil
}

// read returns the bytes that the place's checksum covers, and from the index start on, up to size bytes after the
// place. They come from one read, so the checksum also fails if the file was rewritten a moment ago.
func (f *lineFile) read(ctx context.Context, size int64) (data []byte, start int, err error) {
	info, err := f.file.Stat()
	if err != nil {
		return nil, 0, err //nolint:wrapcheck // It names the path.
	}

	start = int(min(f.at.offset, checkedSize))
	remaining := max(0, info.Size()-f.at.offset)
	data = make([]byte, int64(start)+min(size, remaining))

	n, err := f.file.ReadAt(data, f.at.offset-int64(start))
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, 0, err //nolint:wrapcheck // It names the path.
	}

	if n < start || checksumOf(data[:start]) != f.at.checksum {
		return nil, 0, f.truncation(ctx)
	}

	return data[:n], start, nil
}

// truncation returns the error for a file that no longer has the bytes before the place.
func (f *lineFile) truncation(ctx context.Context) error {
	// The place's own line has not survived, even if the file now has more lines than before. If we reported that many,
	// "tenure checkpoint truncate" would keep the checkpoint, and the partition would be paused again.
	survivors := &lineFile{file: f.file, at: place{number: -1}}
	if err := survivors.skipTo(ctx, f.at.number-1); err != nil {
		return err
	}

	return fmt.Errorf("%s has shrunk or was replaced since line %d was read: %w", f.file.Name(), f.at.number,
		&consumer.TruncatedError{Last: survivors.at.number})
}
