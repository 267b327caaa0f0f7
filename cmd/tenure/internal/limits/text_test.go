package limits

import (
	"bufio"
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

// ReadLine returns each line unchanged, or ErrLineTooLong if it is too long.
func FuzzReadLine(f *testing.F) {
	const limit = 32
	for _, seed := range []string{
		"", "\n", "a\nb", "a\r\n\n", string(bytes.Repeat([]byte("x"), limit)) + "\ny\n",
		string(bytes.Repeat([]byte("x"), 3*limit)), "\x00\n\xff",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, written []byte) {
		from := bufio.NewReaderSize(bytes.NewReader(written), 16)
		want := bytes.SplitAfter(written, []byte("\n"))
		for _, line := range want[:len(want)-1] {
			got, err := ReadLine(from, limit)
			if len(line) > limit {
				require.ErrorIs(t, err, ErrLineTooLong)
				continue
			}
			require.NoError(t, err)
			require.Equal(t, string(line), string(got))
		}
		rest, err := ReadLine(from, limit)
		require.ErrorIs(t, err, io.EOF, "the rest has no newline")
		if last := want[len(want)-1]; len(last) <= limit {
			require.Equal(t, string(last), string(rest))
		}
	})
}
