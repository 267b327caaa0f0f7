package pipes_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
)

// pipeWithLine returns a pipe that contains unread data, which must not be taken for a hang-up, nor hide one.
func pipeWithLine(t *testing.T) (reader, writer *os.File) {
	t.Helper()

	reader, writer, err := os.Pipe()
	require.NoError(t, err)

	_, err = writer.WriteString("line\n")
	require.NoError(t, err)

	return reader, writer
}

func TestIsClosed_AfterReaderHasClosed(t *testing.T) {
	reader, writer := pipeWithLine(t)
	require.False(t, pipes.IsClosed(writer))

	require.NoError(t, reader.Close())
	require.True(t, pipes.IsClosed(writer))
	require.NoError(t, writer.Close())
}

func TestIsClosed_AfterWriterHasClosed(t *testing.T) {
	reader, writer := pipeWithLine(t)
	require.False(t, pipes.IsClosed(reader))

	require.NoError(t, writer.Close())
	require.True(t, pipes.IsClosed(reader))
	require.NoError(t, reader.Close())
}
