package consume

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/filestream"
)

func TestFiles_Lag(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(path, "a"), []byte("one\ntwo\nthree\nfour\nha"), 0o600))
	folder, err := OpenFiles(path, Request{Log: zap.NewNop()})
	require.NoError(t, err)
	for name, c := range map[string]struct {
		after tenure.Position
		want  int64 // -1 for an error
	}{
		"no checkpoint":                        {tenure.Position{}, 4},
		"a number and an offset":               {tenure.At(1).WithOffset("8"), 2},
		"a number":                             {tenure.At(0), 3},
		"an offset":                            {tenure.AtOffset("14"), 1},
		"the last line":                        {tenure.At(3).WithOffset("19"), 0},
		"a number after the end":               {tenure.At(9), -1},
		"a number and an offset after the end": {tenure.At(1).WithOffset("99"), 2},
		"an offset within a line":              {tenure.AtOffset("3"), 4},
		"an offset after the end":              {tenure.AtOffset("99"), -1},
		"an offset of an event hub":            {tenure.AtOffset("@1"), -1},
	} {
		lines, err := folder.Lag(t.Context(), "a", c.after, nil)
		if c.want < 0 {
			require.Error(t, err, name)
			continue
		}
		require.NoError(t, err, name)
		require.Equal(t, c.want, lines, name)
	}
	_, err = folder.Lag(t.Context(), "b", tenure.Position{}, nil)
	require.Error(t, err)
}

func TestFiles_StartPositions(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]filestream.Place{
		"earliest": {}, "latest": filestream.Latest(),
		"sequence:3": filestream.AtLine(3), "offset:12": {Line: filestream.Unknown, Offset: 12},
	} {
		position, err := ParsePosition(text)
		require.NoError(t, err)
		place, err := placeAt(position)
		require.NoError(t, err, text)
		require.Equal(t, want, place, text)
	}
	for text, words := range map[string]string{
		"2026-05-01T12:00:00Z": "lines of files have no time", "offset:x": `"x" is not an offset in a file`,
	} {
		position, err := ParsePosition(text)
		require.NoError(t, err)
		_, err = placeAt(position)
		require.ErrorContains(t, err, words)
	}
}
