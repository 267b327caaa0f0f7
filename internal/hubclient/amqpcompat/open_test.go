package amqpcompat

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"
)

func TestConn_AnnouncesSmallerFrames(t *testing.T) {
	t.Parallel()

	// The SDK's library opens a connection. It fails once the test has seen enough.
	here, service := net.Pipe()
	failed := make(chan error)
	go func() {
		_, err := amqp.NewConn(t.Context(), Wrap(here), nil)
		failed <- err
	}()

	protocol := make([]byte, headerSize)
	_, err := io.ReadFull(service, protocol)
	require.NoError(t, err)
	_, err = service.Write(protocol)
	require.NoError(t, err)

	open := make([]byte, 512)
	n, err := service.Read(open)
	require.NoError(t, err)
	require.NoError(t, service.Close())
	require.Error(t, <-failed)

	_, performative, _ := performativeOf(open[:n])
	require.EqualValues(t, serviceFrameSize, unsigned(slices.Collect(parts(performative))[2][1:]))
}

// deliver passes a message through a Conn in frames that are as full as the service may make them. It requires that the
// SDK gets as many frames, and accepts their sizes.
func deliver(t *testing.T, sent []byte) (received amqp.Message) {
	t.Helper()

	const headSize = 23 // of those from frames
	stream := frames(sent, 1, serviceFrameSize-headSize)
	_, want := messagesOf(t, stream)

	converted := through(t, bytes.Clone(stream))
	for rest := converted; len(rest) > 0; rest = rest[binary.BigEndian.Uint32(rest):] {
		require.LessOrEqual(t, int(binary.BigEndian.Uint32(rest)), sdkFrameSize)
	}

	messages, count := messagesOf(t, converted)
	require.Equal(t, want, count, "sessions count frames")
	require.Len(t, messages, 1)
	require.NoError(t, received.UnmarshalBinary(messages[0]))

	return received
}

func TestConn_ConvertsLargeEventWithinItsFrames(t *testing.T) {
	t.Parallel()

	for _, size := range []int{serviceFrameSize - 200, serviceFrameSize, sdkFrameSize, 100_000, 1 << 20} {
		body := bytes.Repeat([]byte("x"), size)
		encoded, err := amqp.NewMessage(body).MarshalBinary()
		require.NoError(t, err)

		received := deliver(t, event(t, "", properties(entry(t, "price", decimal7)), encoded))
		require.Equal(t, map[string]any{"price": "7"}, received.ApplicationProperties)
		require.Equal(t, body, received.GetData())
	}
}

// The text of each of these decimals has three times its size.
func TestConn_ReplacesEventThatOutgrowsItsFrames(t *testing.T) {
	t.Parallel()

	const count = 6000
	decimals := compound(codeList32, count, bytes.Repeat(unhex(t, "74 8012d687"), count))
	sent := event(t, "", []byte{codeDescribed, codeSmallUlong, sectionValue}, decimals)

	received := deliver(t, sent)
	require.Contains(t, received.Annotations[Annotation], "does not fit")
	require.Equal(t, sent, received.GetData())
}
