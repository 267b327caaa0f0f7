package amqpcompat

import (
	"bytes"
	"encoding/binary"
)

const (
	// sdkFrameSize is the largest frame that the SDK accepts. It closes the connection after a larger one.
	sdkFrameSize = 64 << 10

	// serviceFrameSize is the largest frame that the service may send. The difference is room for a conversion.
	//
	// A converted message is longer than the original. If its frames were full, it would need one more. But both ends of
	// a session count the frames, and a service may end a session whose counts differ.
	serviceFrameSize = sdkFrameSize / 2
)

// Write lowers the frame size that the SDK announces when it opens the connection. The SDK writes whole frames.
func (c *Conn) Write(frame []byte) (int, error) {
	return c.Conn.Write(withServiceFrameSize(frame)) //nolint:wrapcheck // Returned as a net.Conn would.
}

// withServiceFrameSize returns a frame unchanged, unless it opens a connection.
func withServiceFrameSize(frame []byte) []byte {
	const (
		performativeOpen  = 0x10
		fieldMaxFrameSize = 2
		codeUint          = 0x70
	)

	if kind, _, _ := performativeOf(frame); kind != performativeOpen {
		return frame
	}

	// The fields point into the copy.
	frame = bytes.Clone(frame)
	_, performative, _ := performativeOf(frame)

	i := 0
	for field := range parts(performative) {
		if i == fieldMaxFrameSize && field != nil && field[0] == codeUint {
			binary.BigEndian.PutUint32(field[1:], min(binary.BigEndian.Uint32(field[1:]), serviceFrameSize))
		}

		i++
	}

	return frame
}
