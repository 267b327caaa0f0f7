package filestream

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFollow_StartPositions(t *testing.T) {
	t.Parallel()
	const content = "zero\none\r\n\nthree\nfou" // lines end at 5, 10, 11 and 17; the last has no end
	for name, test := range map[string]struct {
		file           string
		start          Place
		number, offset int64
		read           []string
	}{
		"earliest":                {"file", Place{}, 0, 0, []string{"zero", "one", "", "three", "four"}},
		"latest":                  {"file", Latest(), 4, 17, []string{"four"}},
		"offset at the start":     {"file", atOffset(0), 0, 0, []string{"zero", "one", "", "three", "four"}},
		"offset":                  {"file", atOffset(10), 2, 10, []string{"", "three", "four"}},
		"offset within a line":    {"file", atOffset(9), 1, 5, []string{"one", "", "three", "four"}},
		"offset after all lines":  {"file", atOffset(17), 4, 17, []string{"four"}},
		"offset within the last":  {"file", atOffset(19), 4, 17, []string{"four"}},
		"first line":              {"file", AtLine(0), 0, 0, []string{"zero", "one", "", "three", "four"}},
		"line":                    {"file", AtLine(3), 3, 11, []string{"three", "four"}},
		"next line to be written": {"file", AtLine(4), 4, 17, []string{"four"}},
		"latest of an empty file": {"empty", Latest(), 0, 0, []string{"r"}},
		"first line of an empty":  {"empty", AtLine(0), 0, 0, []string{"r"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTestFolder(t)
			if test.file == "file" {
				s.appendTo("file", content)
			} else {
				s.appendTo("empty", "")
			}
			f := s.followNamed(test.file, test.start)
			require.Equal(t, []int64{test.number, test.offset}, []int64{f.Place().Line, f.Place().Offset})
			s.appendTo(test.file, "r\n")
			lines, err := nextLines(t.Context(), f)
			require.NoError(t, err)
			require.Equal(t, test.read, texts(lines))
			for i, line := range lines {
				require.Equal(t, test.number+int64(i), line.Number)
			}
		})
	}
}

func TestFollow_RejectsStartPastEnd(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	s.appendTo("file", "zero\none\ntw")
	for words, start := range map[string]Place{
		"cannot begin at line 3 of " + s.path("file") + ": it has only 2 lines":   AtLine(3),
		"cannot begin at byte 12 of " + s.path("file") + ": it has only 11 bytes": atOffset(12),
	} {
		_, err := s.folder.Follow(t.Context(), "file", start)
		require.EqualError(t, err, words)
	}
}

func TestFollow_StartPositionsInLargeFile(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	line := strings.Repeat("x", 99) + "\n"
	const lines = 3*readSize/100 + 7
	s.appendTo("file", strings.Repeat(line, lines)+"end")
	for start, want := range map[Place]int64{
		Latest(): lines, atOffset(100 * (lines - 1)): lines - 1, AtLine(lines - 2): lines - 2,
	} {
		place := s.follow(start).Place()
		require.Equal(t, []int64{want, 100 * want}, []int64{place.Line, place.Offset})
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := s.folder.Follow(ended, "file", Latest())
	require.ErrorIs(t, err, context.Canceled)
}
