package filestream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
)

// MaxLine is the maximum size of a line in bytes, including its terminator. It roughly matches the maximum event size
// of Event Hubs.
const MaxLine = 1 << 20

const (
	readSize = 256 << 10 // bytes to read at a time, unless a line is longer
	hashSize = 1 << 10   // bytes hashed at the start of a file, and before a place, to identify the file
)

// Line is one line of a file. It is valid until the follower reads the next ones.
type Line struct {
	Number int64
	Offset int64  // after the terminator
	Text   []byte // without the terminator

	of *part
}

// part is a buffered section of a file. Its memory is reused for the next section.
type part struct {
	head  [hashSize]byte // the file's first bytes
	data  []byte
	begin int64 // the offset of data, which is at most hashSize before a place
	lines []Line
}

// errReplaced means that a file no longer starts with the content already read.
var errReplaced = errors.New("the file does not begin with what was read of it")

// read reads up to size bytes starting at a place. It verifies the place's hash afterwards, so it never returns bytes
// from a file that was truncated and rewritten in the meantime.
func (p *part) read(file *os.File, at Place, size int64) ([]byte, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err //nolint:wrapcheck // It names the file.
	}

	// Read the bytes before the place too, which the hash covers, and then the file's head.
	before := min(at.Offset, hashSize)
	p.begin = at.Offset - before
	length := int(before + min(size, max(0, info.Size()-at.Offset)))
	p.data = slices.Grow(p.data[:0], length)[:length]

	n, err := file.ReadAt(p.data, p.begin)
	if err == nil || errors.Is(err, io.EOF) {
		_, err = file.ReadAt(p.head[:], 0)
	}

	p.data = p.data[:n]

	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err //nolint:wrapcheck // It names the file.
	case int64(n) < before || p.place(at.Line, at.Offset) != at:
		return nil, errReplaced
	}

	return p.data[before:], nil
}

// complete returns the text of some complete lines starting at a place, or nothing if there are none. It skips leading
// NUL bytes, so from may be later than at. There can be many: a writer without O_APPEND continues at its old offset
// after its file is truncated.
func (p *part) complete(file *os.File, at Place) (text []byte, from Place, err error) {
	size := int64(readSize)

	for {
		text, err := p.read(file, at, size)
		if err != nil {
			return nil, at, err
		}

		zeros := len(text) - len(bytes.TrimLeft(text, "\x00"))
		end := bytes.LastIndexByte(text, '\n') + 1

		switch {
		case end > 0:
			return text[:end], at, nil
		case int64(len(text)) < size:
			// The last line is not complete.
			return nil, at, nil
		case zeros > 0:
			at = p.place(at.Line, at.Offset+int64(zeros))
		case size < MaxLine:
			size = MaxLine
		default:
			return nil, at, fmt.Errorf("line %d of %s, at byte %d, is longer than the maximum of %d bytes; split it",
				at.Line, file.Name(), at.Offset, MaxLine)
		}
	}
}

// next returns the lines of [part.complete].
func (p *part) next(file *os.File, at Place) ([]Line, error) {
	text, at, err := p.complete(file, at)
	if len(text) == 0 || err != nil {
		return nil, err
	}

	p.lines = p.lines[:0]
	number := at.Line
	offset := at.Offset
	for line := range bytes.Lines(text) {
		offset += int64(len(line))
		line = bytes.TrimSuffix(bytes.TrimSuffix(bytes.TrimLeft(line, "\x00"), []byte("\n")), []byte("\r"))
		p.lines = append(p.lines, Line{Number: number, Offset: offset, Text: line, of: p})
		number++
	}

	return p.lines, nil
}

// seek reads forward from a place and returns the start of the first line that is not before to. If the file ends
// earlier, it returns the place after the last complete line.
func seek(ctx context.Context, file *os.File, from, to Place) (Place, error) {
	var p part
	for ctx.Err() == nil {
		// To find the end, counting newlines is faster than splitting lines, and each member does this for all its files.
		if to == Latest() {
			text, at, err := p.complete(file, from)
			if len(text) == 0 || err != nil {
				return from, err
			}

			from = p.place(at.Line+int64(bytes.Count(text, []byte("\n"))), at.Offset+int64(len(text)))
			continue
		}

		lines, err := p.next(file, from)
		if len(lines) == 0 || err != nil {
			return from, err
		}

		after := slices.IndexFunc(lines, func(l Line) bool { return l.Number >= to.Line || l.Offset > to.Offset })
		switch after {
		case 0:
			return from, nil
		case -1:
			from = lines[len(lines)-1].After()
		default:
			return lines[after-1].After(), nil
		}
	}

	return from, ctx.Err()
}

// After returns the place to resume from when the line has been handled.
func (l Line) After() Place { return l.of.place(l.Number+1, l.Offset) }

// place returns the place with the given line number and offset, which must lie within the part.
func (p *part) place(line, offset int64) Place {
	at := Place{Line: line, Offset: offset}
	if size := min(offset, hashSize); size > 0 {
		hash := fnv.New64a()

		// Writing to a hash never fails.
		_, _ = hash.Write(p.head[:size])
		_, _ = hash.Write(p.data[offset-size-p.begin : offset-p.begin])
		at.hash = hash.Sum64()
	}

	return at
}

// Place is the start of a line in a file. A checkpoint stores it as text in its offset:
//
//	41500@9f86d081884c7d65
//
// The number before the "@" is the byte offset. The rest is a hash of the file's first KiB and of the KiB before the
// offset, with which any machine can verify that the file still starts with the content already read. Operators may
// omit the hash.
//
// The zero value is the start of a file.
type Place struct {
	Line   int64 // the line's number, or [Unknown]
	Offset int64 // the line's first byte, or [Unknown]
	hash   uint64
}

// Unknown stands for a line number or offset that must be found by reading the file. If both are unknown, the place is
// after the last complete line.
const Unknown = math.MaxInt64

// Latest returns the place after the last complete line.
func Latest() Place { return Place{Line: Unknown, Offset: Unknown} }

// AtLine returns the place before the line with that number. That may be the next line to be written.
func AtLine(number int64) Place { return Place{Line: number, Offset: Unknown} }

// String returns the place as text for a checkpoint's offset.
func (p Place) String() string {
	if p.hash == 0 {
		return strconv.FormatInt(p.Offset, 10)
	}

	return fmt.Sprintf("%d@%016x", p.Offset, p.hash)
}

// Parse is the inverse of [Place.String]. line is the line number, and may be [Unknown].
func Parse(line int64, text string) (Place, error) {
	offset, hash, hasHash := strings.Cut(text, "@")
	p := Place{Line: line}

	var err, hashErr error
	p.Offset, err = strconv.ParseInt(offset, 10, 64)
	if hasHash {
		p.hash, hashErr = strconv.ParseUint(hash, 16, 64)
	}

	isValid := errors.Join(err, hashErr) == nil && line >= 0 && p.Offset >= 0
	hasLineAndOffset := line != Unknown && p.Offset > 0

	switch {
	case !isValid:
		return Place{}, fmt.Errorf("%q is not an offset in a file", text)
	case hasLineAndOffset && !hasHash:
		// An operator has set both. Only a hash could show that they belong together, so go by the line number.
		return AtLine(line), nil
	}

	return p, nil
}
