package filestream

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// Each line is read once, with its number and offset, however it is written and wherever a new follower resumes.
func TestFollower_ReadsEachLineOnce(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		s := newTestFolder(t)
		s.appendTo("file", "")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // not reached unless a line is missed
		defer cancel()
		var written []byte
		var all []Line
		var places []Place // after each line
		var f *Follower
		begin := func(from Place) {
			if f != nil {
				f.Close()
			}
			var err error
			f, err = s.folder.Follow(ctx, "file", from)
			require.NoError(rt, err)
		}
		begin(Place{})
		defer func() { f.Close() }()

		// readSome reads some lines if there are complete ones left.
		readSome := func() {
			if complete := bytes.Count(written, []byte("\n")); len(all) < complete {
				lines, err := f.Next(ctx)
				require.NoError(rt, err)
				for _, line := range lines {
					places = append(places, line.After())
					line.Text, line.of = append([]byte{}, line.Text...), nil
					all = append(all, line)
				}
				require.Len(rt, places, len(all))
			}
		}
		rt.Repeat(map[string]func(*rapid.T){
			"append": func(rt *rapid.T) {
				piece := rapid.OneOf(
					rapid.StringOfN(rapid.SampledFrom([]rune("\n\n\r\rab\u2028")), 1, 20, -1),
					rapid.Map(rapid.IntRange(1, 2*readSize), func(n int) string { return strings.Repeat("x", n) }),
					rapid.Just("\xff\xfe"),
				).Draw(rt, "piece")
				if unfinished := len(written) - bytes.LastIndexByte(written, '\n') - 1; unfinished+len(piece) >= MaxLine {
					piece = "\n"
				}
				s.appendTo("file", piece)
				written = append(written, piece...)
			},
			"read": func(*rapid.T) { readSome() },
			"begin again": func(rt *rapid.T) {
				n := rapid.IntRange(0, len(all)).Draw(rt, "checkpoint")
				all, places = all[:n], places[:n]
				begin(rapid.SampledFrom(startsAfter(rt, all, places)).Draw(rt, "start"))
			},
		})
		for len(all) < bytes.Count(written, []byte("\n")) {
			readSome()
		}
		require.Equal(rt, linesOf(written), all)
	})
}

// startsAfter returns all kinds of places that a follower can resume from after some lines.
func startsAfter(t require.TestingT, read []Line, places []Place) []Place {
	if len(read) == 0 {
		return []Place{{}, atOffset(0), AtLine(0)}
	}
	last, place := read[len(read)-1], places[len(read)-1]
	require.Equal(t, []int64{last.Number + 1, last.Offset}, []int64{place.Line, place.Offset})
	stored, err := Parse(place.Line, place.String())
	require.NoError(t, err)
	require.Equal(t, place, stored)
	return []Place{place, atOffset(last.Offset), AtLine(last.Number + 1)}
}

// linesOf returns the complete lines of a file's content.
func linesOf(written []byte) []Line {
	var lines []Line
	offset := int64(0)
	for _, text := range bytes.SplitAfter(written, []byte("\n")) {
		if !bytes.HasSuffix(text, []byte("\n")) {
			break
		}
		offset += int64(len(text))
		body := bytes.TrimSuffix(bytes.TrimSuffix(text, []byte("\n")), []byte("\r"))
		lines = append(lines, Line{int64(len(lines)), offset, append([]byte{}, body...), nil})
	}
	return lines
}
