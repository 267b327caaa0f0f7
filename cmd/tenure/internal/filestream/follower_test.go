package filestream

import (
	"bytes"
	"context"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFollower_SplitsLines(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	s.appendTo("file", "one\ntwo\r\n\n\r\n\xff\x00\nü\rx\r\r\n")
	lines, err := nextLines(t.Context(), s.follow(Place{}))
	require.NoError(t, err)
	require.Equal(t, []Line{
		{0, 4, []byte("one"), nil}, {1, 9, []byte("two"), nil}, {2, 10, []byte{}, nil}, {3, 12, []byte{}, nil},
		{4, 15, []byte{0xff, 0}, nil}, {5, 22, []byte("ü\rx\r"), nil},
	}, lines)
}

func TestFollower_ReturnsNewLinesImmediately(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTestFolder(t)
		s.appendTo("file", "one\n")
		f := s.follow(Latest())
		waiting := s.next(t.Context(), f)
		passMinute()
		s.appendTo("file", "two\nthre")
		n := <-waiting
		require.NoError(t, n.err)
		require.Equal(t, []string{"two"}, texts(n.lines))
		require.LessOrEqual(t, n.after, time.Minute+pollInterval)

		// An incomplete line is returned only once its terminator is written.
		waiting = s.next(t.Context(), f)
		passMinute()
		s.appendTo("file", "e")
		passMinute()
		require.Empty(t, waiting)
		s.appendTo("file", "\n")
		n = <-waiting
		require.NoError(t, n.err)
		require.Equal(t, []Line{{2, 14, []byte("three"), nil}}, n.lines)
		require.Zero(t, s.logs.Len())
	})
}

func TestFollower_HonorsContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTestFolder(t)
		s.appendTo("file", "one")
		f := s.follow(Place{})
		limited, cancel := context.WithTimeout(t.Context(), 70*time.Millisecond)
		defer cancel()
		_, err := nextLines(limited, f)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		s.appendTo("file", "\n")
		lines, err := nextLines(t.Context(), f)
		require.NoError(t, err)
		require.Equal(t, []string{"one"}, texts(lines), "the interrupted call lost nothing")
	})
}

func TestFollower_RejectsOversizeLine(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"", "\n", "\nnext\n"} {
		s := newTestFolder(t)
		longest := strings.Repeat("x", MaxLine-1)
		s.appendTo("file", "short\n"+longest+"\n"+longest+"x"+end)
		f := s.follow(Place{})
		var all []string
		var err error
		for err == nil {
			var lines []Line
			lines, err = nextLines(t.Context(), f)
			all = append(all, texts(lines)...)
		}
		require.Equal(t, []string{"short", longest}, all)
		require.ErrorContains(t, err, "line 2 of "+s.path("file")+", at byte 1048582, is longer than the maximum of 1048576")
	}
}

// A file that starts with the content already read is the same stream, however it was written. Any other file is a new
// stream, and is read from its first line. Both the old file's follower and the partition's next owner detect this.
func TestFollower_ReplacedFile(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("the same line\n", hashSize)
	ways := map[string]func(s *testFolder, text string){
		"in place": func(s *testFolder, text string) {
			require.NoError(s.t, os.WriteFile(s.path("file"), []byte(text), 0o600))
		},
		"slowly in place": func(s *testFolder, text string) {
			require.NoError(s.t, os.Truncate(s.path("file"), 0))
			time.Sleep(time.Second / 2) //nolint:forbidigo // This advances synctest's clock, by which followers poll.
			s.appendTo("file", text)
		},
		"by another file": func(s *testFolder, text string) {
			s.appendTo(".file.tmp", text)
			require.NoError(s.t, os.Rename(s.path(".file.tmp"), s.path("file")))
		},
		"slowly by another file": func(s *testFolder, text string) {
			s.appendTo(".file.tmp", text[:len(text)/2])
			require.NoError(s.t, os.Rename(s.path(".file.tmp"), s.path("file")))
			time.Sleep(time.Second / 2) //nolint:forbidigo // Likewise.
			s.appendTo("file", text[len(text)/2:])
		},
	}
	for name, test := range map[string]struct {
		before, now string
		isSame      bool
	}{
		"a longer copy":                 {"one\ntwo\nth", "one\ntwo\nthree\n", true},
		"a copy without an end":         {"one\ntwo\nth", "one\ntwo\n", true},
		"a longer copy of a large file": {long, long + "more\n", true},
		"shorter":                       {"one\ntwo\nth", "one\n", false},
		"empty":                         {"one\ntwo\nth", "", false},
		"as long as before":             {"one\ntwo\nth", "ONE\nTWO\nTH", false},
		"longer":                        {"one\ntwo\nth", "1\n2\n3\n4\n5\n", false},
		"different at its start":        {"a\n" + long, "b\n" + long, false},
		"different at its end":          {long + "a\n", long + "b\n", false},
	} {
		for way, replace := range ways {
			t.Run(name+" "+way, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					s := newTestFolder(t)
					s.appendTo("file", test.before)
					f := s.follow(Place{})
					lines, err := f.Next(t.Context())
					require.NoError(t, err)
					stored, err := Parse(f.Place().Line, lines[len(lines)-1].After().String())
					require.NoError(t, err)
					want := textsOf(test.now + "end\n")
					if test.isSame {
						want = want[len(lines):]
					}

					waiting := s.next(t.Context(), f)
					passMinute()
					replace(s, test.now)
					successor := s.follow(stored)
					s.appendTo("file", "end\n")
					first := <-waiting
					require.NoError(t, first.err)
					got := texts(first.lines)
					if len(got) < len(want) {
						got = append(got, s.readUntil(f, want[len(want)-1])...)
					}
					require.Equal(t, want, got)
					require.Equal(t, want, s.readUntil(successor, want[len(want)-1]))
					warnings := 2 // one of each follower
					if test.isSame {
						warnings = 0
					}
					require.Equal(t, warnings, s.logs.FilterMessageSnippet("file replaced").Len())
					require.Equal(t, warnings, s.logs.Len())
				})
			})
		}
	}
}

// textsOf returns the complete lines of a file's content.
func textsOf(content string) []string { return texts(linesOf([]byte(content))) }

// A deleted file is read to its end, even if processes still write to it. Then it is closed.
func TestFollower_ReadsDeletedFileToEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTestFolder(t)
		s.appendTo("file", strings.Repeat("old\n", readSize))
		writer, err := os.OpenFile(s.path("file"), os.O_WRONLY|os.O_APPEND, 0)
		require.NoError(t, err)
		defer writer.Close() //nolint:errcheck // Nothing is buffered.
		f := s.follow(Place{})
		require.NoError(t, os.Remove(s.path("file")))
		passMinute() // The lines are handled slowly.
		require.Empty(t, s.partitions())
		require.Equal(t, []string{"file"}, s.folder.Reading())
		_, err = writer.WriteString("last\n")
		require.NoError(t, err)
		require.Len(t, s.readUntil(f, "last"), readSize+1)
		waiting := s.next(t.Context(), f)
		passMinute()
		require.Empty(t, waiting)
		require.Empty(t, s.folder.Reading())
		require.Zero(t, s.folder.open.Load())

		s.appendTo("file", "new\n")
		n := <-waiting
		require.NoError(t, n.err)
		require.Equal(t, []Line{{0, 4, []byte("new"), nil}}, n.lines)
		require.Equal(t, 1, s.logs.Len())
	})
}

// A writer without O_APPEND continues at its old offset after its file is truncated, which leaves leading NUL bytes.
func TestFollower_SkipsLeadingNULs(t *testing.T) {
	t.Parallel()
	for _, zeros := range []int{1, readSize, 3*MaxLine + 1} {
		s := newTestFolder(t)
		s.appendTo("file", strings.Repeat("\x00", zeros)+"one\ntw")
		f := s.follow(Place{})
		lines, err := nextLines(t.Context(), f)
		require.NoError(t, err)
		require.Equal(t, []Line{{0, int64(zeros) + 4, []byte("one"), nil}}, lines)
		s.appendTo("file", "o\n")
		require.Equal(t, []string{"two"}, s.readUntil(f, "two"))
		lag, err := s.folder.Lag(t.Context(), "file", Place{})
		require.NoError(t, err)
		require.EqualValues(t, 2, lag)
	}
}

// At the limit on open files, followers close files that do not grow, and open them again later.
func TestFollower_ClosesIdleFilesAtLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTestFolder(t)
		s.folder.maxOpen = 4
		var waiting []<-chan result
		for i := range 20 {
			name := "file" + strconv.Itoa(i)
			s.appendTo(name, "old\n")
			waiting = append(waiting, s.next(t.Context(), s.followNamed(name, Latest())))
			synctest.Wait()
		}
		for i, result := range waiting {
			name := "file" + strconv.Itoa(i)
			s.appendTo(name, "more\n")
			n := <-result
			require.NoError(t, n.err)
			require.Equal(t, []string{"more"}, texts(n.lines))
		}
	})
}

func TestFollow_WaitsForMissingFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTestFolder(t)
		begun := make(chan *Follower, 1)
		go func() { begun <- s.follow(Place{}) }()
		passMinute()
		require.Empty(t, begun)
		s.appendTo("file", "one\n")
		lines, err := nextLines(t.Context(), <-begun)
		require.NoError(t, err)
		require.Equal(t, []string{"one"}, texts(lines))

		limited, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = s.folder.Follow(limited, "none", Place{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestFollow_RejectsUnreadableFile(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	require.NoError(t, os.Mkdir(s.path("file"), 0o700))
	_, err := s.folder.Follow(t.Context(), "file", Place{})
	require.EqualError(t, err, "read "+s.path("file")+": not a regular file")
}

// The file is larger than the follower's buffer.
func TestFollower_FileLargerThanBuffer(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	var content bytes.Buffer
	var want []string
	for i := range 400 {
		line := strings.Repeat(string(rune('a'+i%26)), 700+i)
		want = append(want, line)
		content.WriteString(line + "\n")
	}
	s.appendTo("file", content.String())
	f := s.follow(Place{})
	var all []string
	for len(all) < len(want) {
		lines, err := nextLines(t.Context(), f)
		require.NoError(t, err)
		all = append(all, texts(lines)...)
	}
	require.Equal(t, want, all)
}
