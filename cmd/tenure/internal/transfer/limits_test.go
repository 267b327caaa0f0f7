package transfer

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// pipe is a file that cannot seek.
type pipe struct{ io.Reader }

func (pipe) Seek(int64, int) (int64, error) { return 0, errors.ErrUnsupported }

func TestLimits_Check(t *testing.T) {
	t.Parallel()

	limits := Limits{Lines: 3, Bytes: 1 << 20}

	for name, open := range map[string]func(string) io.ReadSeeker{
		"file": func(text string) io.ReadSeeker { return strings.NewReader(text) },
		"pipe": func(text string) io.ReadSeeker { return pipe{strings.NewReader(text)} },
	} {
		// The caller gets all of the text, even after a syntax error.
		for _, text := range []string{"", "{}\n{\n}\n{}\n", "{}\n?" + strings.Repeat(" ", 100_000)} {
			checked, err := limits.Check(open(text))
			require.NoError(t, err, name)

			read, err := io.ReadAll(checked)
			require.NoError(t, err, name)
			require.Equal(t, text, string(read), name)
		}

		_, err := limits.Check(open("{}\n{}\n{}\n{}\n"))
		require.ErrorIs(t, err, ErrTooLarge, name)
		require.ErrorContains(t, err, "3 lines", name)

		_, err = limits.Check(open("{}" + strings.Repeat(" ", 1<<20)))
		require.ErrorContains(t, err, "the limit is 1 MiB", name)
	}
}

func TestReadLines_StatesLimitOfLongLineThatIsNoJSON(t *testing.T) {
	t.Parallel()

	_, err := ReadLines(strings.NewReader(strings.Repeat("x", maxLine+1)))
	require.ErrorContains(t, err, "line 1: not a checkpoint: it is longer than 2 MiB")

	_, err = ReadLines(strings.NewReader(strings.Repeat("x\n", maxLine)))
	require.ErrorContains(t, err, "invalid character")
}

func TestLimits_MeterAgreesWithCheck(t *testing.T) {
	t.Parallel()

	limits := Limits{Lines: 3, Bytes: 1 << 20}
	fullLine := "{}" + strings.Repeat(" ", 1<<20-3) + "\n"

	for _, lines := range [][]string{
		{"{}\n", "{}\n{}\n"}, {"{}\n", "{}\n{}\n", "{}\n", "{}\n"}, {fullLine}, {fullLine, "{}\n"},
	} {
		var file strings.Builder
		var calls []error

		w := limits.Meter(&file, func() { calls = append(calls, ErrTooLarge) })
		for _, text := range lines {
			_, err := io.WriteString(w, text)
			require.NoError(t, err)
		}

		_, err := limits.Check(strings.NewReader(file.String()))
		require.LessOrEqual(t, len(calls), 1)
		require.Equal(t, errors.Is(err, ErrTooLarge), len(calls) == 1)
	}
}
