package transfer

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// formerFile describes a file that only root could create here.
type formerFile struct {
	fs.FileInfo

	mode  fs.FileMode
	group uint32
}

func (f formerFile) Mode() fs.FileMode { return f.mode }
func (f formerFile) Sys() any          { return &syscall.Stat_t{Gid: f.group} }

func TestCreateLike_KeepsGroupOrMakesFilePrivate(t *testing.T) {
	t.Parallel()

	replace := func(mode fs.FileMode, group int) (fs.FileMode, int) {
		former := formerFile{mode: mode, group: uint32(group)} //nolint:gosec // It is not negative.
		file, err := CreateLike(filepath.Join(t.TempDir(), "new"), former)
		require.NoError(t, err)

		info, err := file.Stat()
		require.NoError(t, err)
		require.NoError(t, file.Close())

		return info.Mode().Perm(), groupOf(info)
	}

	// The umask applies as it does to a new file.
	allowed, _ := replace(0o666, os.Getgid())

	// A user can keep each of its own groups.
	own, err := os.Getgroups()
	require.NoError(t, err)

	for _, group := range append(own, os.Getgid()) {
		mode, got := replace(0o640, group)
		require.Equal(t, 0o640&allowed, mode)
		require.Equal(t, group, got)
	}

	// Only root can keep another group. For other users, the members of their own must not get its rights.
	foreign := slices.Max(append(own, os.Getgid())) + 1
	want := fs.FileMode(0o600)

	mode, got := replace(0o640, foreign)
	if got == foreign {
		want = 0o640 & allowed
	}

	require.Equal(t, want, mode)

	// A file that everyone can read stays so.
	mode, _ = replace(0o644, foreign)
	require.Equal(t, 0o644&allowed, mode)
}
