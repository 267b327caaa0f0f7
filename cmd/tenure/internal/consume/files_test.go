package consume

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/integration/testkit"
)

// folder is a directory of files, and its stream.
type folder struct {
	*Files

	t *testing.T
}

func newFolder(t *testing.T) *folder {
	t.Helper()

	files, err := OpenFiles(t.TempDir(), Request{Group: tenure.NewGroup("orders", "billing"), Log: zap.NewNop()})
	require.NoError(t, err)
	return &folder{Files: files, t: t}
}

func (f *folder) path(name string) string { return filepath.Join(f.dir, name) }

func (f *folder) write(name, text string) {
	f.t.Helper()
	require.NoError(f.t, os.WriteFile(f.path(name), []byte(text), 0o600))
}

// readAll returns the lines of the file "a" after a position, and the position at which reading ended or failed.
func (f *folder) readAll(after tenure.Position) (texts []string, end tenure.Position, err error) {
	for {
		page, err := f.fetch(f.t.Context(), "a", after)
		if err != nil || len(page.Events) == 0 {
			return texts, after, err
		}

		for _, e := range page.Events {
			texts = append(texts, string(e.Value.text))
		}

		after = page.End
	}
}

func TestFiles_FollowsStreamContract(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFolder(t)

	var want []string
	for i := range 2*maxBatch + 1 {
		want = append(want, strconv.Itoa(i))
	}

	f.write("a", strings.Join(want, "\n")+"\nincomplete")

	identify := func(l line) string { return string(l.text) }
	options := &consumertest.StreamOptions[string]{NeverRecreated: true}
	require.NoError(t, consumertest.CheckStream(t.Context(), f.stream(), "a", want, identify, options))
}

// Each line is read once, with its number and offset, however it is written and wherever a new owner resumes.
func TestFiles_ReadsEachLineOnce(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	pieces := rapid.OneOf(
		rapid.StringOfN(rapid.SampledFrom([]rune("\n\n\r\rab\x00\u2028")), 1, 20, -1),
		rapid.Map(rapid.IntRange(1, 2*readSize), func(n int) string { return strings.Repeat("x", n) + "\n" }),
		rapid.Just("\xff\xfd"),
	)

	rapid.Check(t, func(rt *rapid.T) {
		var written string
		var read []consumer.Event[line]
		f.write("a", "")

		// readSome resumes after the last line that was read, by its position or only by its number.
		readSome := func(rt *rapid.T) {
			after := tenure.At(int64(len(read) - 1))
			if len(read) > 0 && rapid.Bool().Draw(rt, "has an offset") {
				after = read[len(read)-1].Position
			}

			page, err := f.fetch(t.Context(), "a", after)
			require.NoError(rt, err)
			require.Equal(rt, len(read) < strings.Count(written, "\n"), len(page.Events) > 0)
			read = append(read, page.Events...)
		}

		rt.Repeat(map[string]func(*rapid.T){
			"append": func(rt *rapid.T) {
				piece := pieces.Draw(rt, "piece")
				file, err := os.OpenFile(f.path("a"), os.O_WRONLY|os.O_APPEND, 0)
				require.NoError(rt, err)

				_, err = file.WriteString(piece)
				require.NoError(rt, errors.Join(err, file.Close()))
				written += piece
			},
			"read":    readSome,
			"go back": func(rt *rapid.T) { read = read[:rapid.IntRange(0, len(read)).Draw(rt, "checkpoint")] },
		})

		for len(read) < strings.Count(written, "\n") {
			readSome(rt)
		}

		var offset int
		for i, e := range read {
			text, _, _ := strings.Cut(written[offset:], "\n")
			offset += len(text) + 1
			require.Equal(rt, strings.TrimSuffix(text, "\r"), string(e.Value.text))
			require.EqualValues(rt, i, e.Position.SequenceNumber())
			require.EqualValues(rt, offset, e.Value.end.offset)
		}
	})
}

func TestFiles_ReportsChangeAsTruncation(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct {
		now  string
		last int64 // the highest line that may have survived
	}{
		"emptied":                     {"", -1},
		"cut after a line":            {"one\n", 0},
		"cut within the last line":    {"one\ntwo\nthree", 1},
		"replaced with the same size": {"one\ntwo\nTHREE\n", 1},
		"grown back":                  {"one\nanother\nand another\nand more\n", 1},
		"smaller, with more lines":    {"1\n2\n3\n4\n5\n", 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFolder(t)

			f.write("a", "one\ntwo\nthree\n")
			_, end, err := f.readAll(tenure.Position{})
			require.NoError(t, err)

			f.write("a", c.now)
			texts, _, err := f.readAll(end)
			require.Empty(t, texts)

			truncated, ok := errors.AsType[*consumer.TruncatedError](err)
			require.True(t, ok, "%v", err)
			require.Equal(t, c.last, truncated.Last)
		})
	}
}

func TestFiles_StopsAtOversizeLine(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	// The first line just fits.
	longest := strings.Repeat("x", maxLine-1)
	f.write("a", longest+"\n"+longest+"x\nlast\n")
	texts, _, err := f.readAll(tenure.Position{})
	require.Equal(t, []string{longest}, texts)
	require.ErrorContains(t, err, "line 1 of "+f.path("a")+" is longer than the maximum")
	require.ErrorContains(t, err, "--to sequence:1")

	// The position in the error's advice skips only that line.
	texts, _, err = f.readAll(tenure.At(1))
	require.NoError(t, err)
	require.Equal(t, []string{"last"}, texts)
}

func TestFiles_ListsOnlyRegularFiles(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	f.write("b", "")
	f.write("a.log", "")
	f.write(".hidden", "")
	f.write("caf\xe9.log", "")
	require.NoError(t, os.Mkdir(f.path("directory"), 0o700))
	require.NoError(t, os.Symlink("b", f.path("link")))
	require.NoError(t, syscall.Mkfifo(f.path("pipe"), 0o600))

	names, err := f.list(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"a.log", "b"}, names)
}

// A partition's name in etcd cannot make a command read a file that is not a partition.
func TestFiles_OpensOnlyPartitions(t *testing.T) {
	t.Parallel()
	f := newFolder(t)
	outside := newFolder(t)

	outside.write("secret", "one\n")
	f.write(".hidden", "one\n")
	require.NoError(t, os.Symlink(outside.path("secret"), f.path("link")))
	require.NoError(t, syscall.Mkfifo(f.path("pipe"), 0o600))

	relative, err := filepath.Rel(f.dir, outside.path("secret"))
	require.NoError(t, err)

	for _, name := range []string{relative, "x/../" + relative, ".hidden", "link", "pipe"} {
		_, err := f.Lag(t.Context(), name, tenure.Position{}, nil)
		require.ErrorAs(t, err, new(*fs.PathError), name)
	}
}

func TestFiles_Lag(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	f.write("a", "one\ntwo\n")
	_, second, err := f.readAll(tenure.Position{})
	require.NoError(t, err)

	f.write("a", "one\ntwo\nthree\nfour\nha")
	for name, c := range map[string]struct {
		after tenure.Position
		want  int64 // -1 for an error
	}{
		"no checkpoint":                        {tenure.Position{}, 4},
		"a member's checkpoint":                {second, 2},
		"a number and an offset":               {tenure.At(1).WithOffset("8"), 2},
		"a number":                             {tenure.At(0), 3},
		"the last line":                        {tenure.At(3).WithOffset("19"), 0},
		"a number after the end":               {tenure.At(9), -1},
		"a number and an offset after the end": {tenure.At(1).WithOffset("99"), 2},
		"only an offset":                       {tenure.AtOffset("14"), -1},
	} {
		lines, err := f.Lag(t.Context(), "a", c.after, nil)
		if c.want < 0 {
			require.Error(t, err, name)
			continue
		}

		require.NoError(t, err, name)
		require.Equal(t, c.want, lines, name)
	}

	_, err = f.Lag(t.Context(), "b", tenure.Position{}, nil)
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestFiles_AsWindowsSavesThem(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	f.write("a", "\ufeffone\r\ntwo\r\n")
	texts, _, err := f.readAll(tenure.Earliest())
	require.NoError(t, err)
	require.Equal(t, []string{"one", "two"}, texts)

	f.write("a", "\xff\xfe1\x00\r\x00\n\x00")
	texts, _, err = f.readAll(tenure.Earliest())
	require.ErrorContains(t, err, "is in UTF-16")
	require.Empty(t, texts)
}
