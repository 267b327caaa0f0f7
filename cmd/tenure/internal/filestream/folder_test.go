package filestream

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

func TestPartitions(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	require.Empty(t, s.partitions(), "an empty folder is a stream without partitions")

	for _, name := range []string{"b", "a.log", "a.log.1", ".hidden", "a.log~", "a.log.2.gz", "Ü b%"} {
		s.appendTo(name, "")
	}
	require.NoError(t, os.Mkdir(s.path("folder"), 0o700))
	s.appendTo("folder/file", "")
	for link, target := range map[string]string{
		"link": "folder/file", "dangling": "nowhere", "to a folder": "folder", "to b": "b", "also to b": s.path("b"),
	} {
		require.NoError(t, os.Symlink(target, s.path(link)))
	}
	require.Equal(t, []string{"a.log", "a.log.1", "b", "link", "Ü b%"}, s.partitions())

	require.NoError(t, os.RemoveAll(s.dir))
	_, _, err := s.folder.Partitions()
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestPartitions_LogsInvalidNamesOnce(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	if err := os.WriteFile(s.path("bad\xff"), nil, 0o600); err != nil {
		t.Skipf("the file system requires UTF-8 names: %v", err)
	}
	s.appendTo("good", "")
	for range 3 {
		require.Equal(t, []string{"good"}, s.partitions())
	}
	require.Equal(t, 1, s.logs.Len())
	require.Equal(t, `"bad\xff"`, s.logs.All()[0].ContextMap()["file"])
}

func TestOpen_RequiresDirectory(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	s.appendTo("file", "")
	_, err := Open(s.path("file"), zap.NewNop())
	require.EqualError(t, err, s.path("file")+" is not a directory")
	_, err = Open(s.path("none"), zap.NewNop())
	require.EqualError(t, err, "stat "+s.path("none")+": no such file or directory")
}

// A partition's name in etcd cannot make a member read a file outside the folder, or a hidden one.
func TestFolder_RejectsOutsideAndHiddenFiles(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	s.appendTo("../secret", "x\n")
	s.appendTo(".hidden", "x\n")
	for _, name := range []string{"../secret", ".hidden"} {
		_, err := s.folder.End(t.Context(), name)
		require.ErrorIs(t, err, os.ErrNotExist, name)
	}
}

// The lag of a large file is requested often, even if its partition is not read for a while.
func TestFolder_LagReadsEachLineOnce(t *testing.T) {
	t.Parallel()
	s := newTestFolder(t)
	lag := func(from Place) int64 {
		t.Helper()
		lines, err := s.folder.Lag(t.Context(), "file", from)
		require.NoError(t, err)
		return lines
	}
	s.appendTo("file", strings.Repeat("a line\n", 1000))
	require.EqualValues(t, 1000, lag(Place{}))

	// Programs must not change lines. The test does, to show whether they are read again.
	file, err := os.OpenFile(s.path("file"), os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = file.WriteAt([]byte(strings.Repeat("\n", 1000)), 3000)
	require.NoError(t, errors.Join(err, file.Close()))
	s.appendTo("file", "two\nmore\n")
	require.EqualValues(t, 1002, lag(Place{}))

	end, err := s.folder.End(t.Context(), "file")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(s.path("file"), []byte("a\nnew\nfile\n"), 0o600))
	require.EqualValues(t, 3, lag(end))
}
