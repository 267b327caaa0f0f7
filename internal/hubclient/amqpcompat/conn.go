package amqpcompat

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"net"
)

const (
	// bufferSize fits two frames of the maximum size that the SDK allows. A larger size means that the data is not
	// AMQP.
	bufferSize = 2 * sdkFrameSize

	headerSize = 8 // of a frame, and also of a protocol header
)

// Conn is a connection to Event Hubs on which the SDK can read every message. Like the SDK, it supports only one
// concurrent reader.
type Conn struct {
	net.Conn

	buffer *bufio.Reader
	ready  bytes.Buffer // bytes to return from Read
	opaque bool         // the data is not AMQP, and is passed through

	// partial holds partially received messages, by channel and link.
	partial map[uint64]*message
}

// Wrap returns a Conn that reads from the given connection.
func Wrap(inner net.Conn) *Conn {
	return &Conn{Conn: inner, buffer: bufio.NewReaderSize(inner, bufferSize), partial: make(map[uint64]*message)}
}

func (c *Conn) Read(to []byte) (int, error) {
	for c.ready.Len() == 0 {
		if c.opaque {
			return c.buffer.Read(to) //nolint:wrapcheck // Returned as a net.Conn would.
		}

		if err := c.fill(); err != nil {
			return 0, err
		}
	}

	return c.ready.Read(to) //nolint:wrapcheck // A non-empty buffer cannot fail.
}

// fill reads until there are bytes to return, and processes all complete frames.
func (c *Conn) fill() error {
	// size is how much to peek at: first the header, and then the whole frame. Once there are bytes to return, the loop
	// must not block for more, because the service may be waiting for the SDK's response to them.
	size := headerSize
	for c.ready.Len() == 0 || size <= c.buffer.Buffered() {
		frame, err := c.buffer.Peek(size)
		if err != nil {
			return err //nolint:wrapcheck // Returned as a net.Conn would.
		}

		// A frame begins with its size. A protocol header begins with "AMQP" instead.
		frameSize := headerSize
		if string(frame[:4]) != "AMQP" {
			frameSize = int(binary.BigEndian.Uint32(frame))
		}

		switch {
		case frameSize < headerSize || frameSize > bufferSize:
			c.opaque = true
			return nil
		case frameSize > size:
			size = frameSize
			continue
		}

		c.ready.Write(c.examine(frame))

		// Discard cannot fail after Peek.
		_, _ = c.buffer.Discard(size)
		size = headerSize
	}

	return nil
}

// examine returns the bytes that replace a frame, or none while its message is incomplete.
func (c *Conn) examine(frame []byte) []byte {
	t, ok := parseTransfer(frame)
	if !ok {
		return frame
	}

	m := c.partial[t.link]
	if m == nil {
		// The usual case is a plain message in a single frame, which is passed on without a copy.
		if t.aborted || (!t.more && isPlain(frame[t.head:])) {
			return frame
		}

		m = &message{}
		c.partial[t.link] = m
	}

	// Hold the frame back until its message is complete. It points into the buffer, which the next read overwrites.
	frame = bytes.Clone(frame)
	m.heads = append(m.heads, frame[:t.head])
	m.parts = append(m.parts, frame[t.head:])
	if t.more && !t.aborted {
		return nil
	}

	delete(c.partial, t.link)
	if !t.aborted {
		m.convert()
	}

	return m.frames()
}

// message is a message received so far, in one or more frames.
type message struct {
	heads [][]byte // of each frame, up to the end of its performative
	parts [][]byte // each frame's part of the message
}

var errOutgrown = errors.New("with its unsupported values as text, the event does not fit into its frames")

// convert replaces the message if the SDK would reject it. It adds no frame, see [serviceFrameSize].
func (m *message) convert() {
	original := bytes.Join(m.parts, nil)
	converted, changed := normalize(original)

	room := 0
	for _, head := range m.heads {
		room += max(0, sdkFrameSize-len(head))
	}

	// A placeholder is hardly longer than the original.
	if changed && len(converted) > room {
		converted, changed = undecoded(original, errOutgrown)
	}

	// Not even that fits if the service has exceeded its frame size.
	if !changed || len(converted) > room {
		return
	}

	for i, head := range m.heads {
		n := min(len(converted), max(0, sdkFrameSize-len(head)))
		m.parts[i] = converted[:n]
		converted = converted[n:]
	}
}

// frames reassembles the frames, with their sizes corrected.
func (m *message) frames() []byte {
	var frames []byte
	for i, head := range m.heads {
		binary.BigEndian.PutUint32(head, uint32(len(head)+len(m.parts[i]))) //nolint:gosec // At most a few megabytes.
		frames = append(append(frames, head...), m.parts[i]...)
	}

	return frames
}

// transfer is a frame that carries a message or a part of one.
type transfer struct {
	link    uint64 // channel and handle
	head    int    // length of the frame's header and performative
	more    bool   // more frames of the message follow
	aborted bool   // the message must be discarded
}

// parseTransfer parses a complete frame. ok is false if it is not a transfer.
func parseTransfer(frame []byte) (t transfer, ok bool) {
	const (
		performativeTransfer = 0x14

		// Indexes of the performative's fields.
		fieldHandle  = 0
		fieldMore    = 5
		fieldAborted = 9
	)

	kind, performative, rest := performativeOf(frame)
	if kind != performativeTransfer {
		return t, false
	}

	t.head = len(frame) - len(rest)

	i := 0
	for field := range parts(performative) {
		switch {
		case field == nil:
			return t, false
		case i == fieldHandle:
			t.link = uint64(binary.BigEndian.Uint16(frame[6:]))<<32 | unsigned(field[1:])
		case i == fieldMore:
			t.more = isTrue(field)
		case i == fieldAborted:
			t.aborted = isTrue(field)
		}

		i++
	}

	return t, true
}

// performativeOf splits the body of a complete frame. kind is 0 if it is no AMQP frame, or has no body.
func performativeOf(frame []byte) (kind uint64, performative, rest []byte) {
	if len(frame) < headerSize {
		return 0, nil, nil
	}

	// The header has the size (4 bytes), the offset of the body in units of 4 bytes, the type, and the channel (2 bytes).
	// Type 0 is AMQP, and 1 is SASL.
	begin := 4 * int(frame[4])
	hasValidOffset := headerSize <= begin && begin <= len(frame)
	if frame[5] != 0 || !hasValidOffset {
		return 0, nil, nil
	}

	kind, _, performative, rest = section(frame[begin:])

	return kind, performative, rest
}

func isTrue(value []byte) bool {
	return value[0] == codeTrue || (value[0] == codeBoolean && value[1] != 0)
}
