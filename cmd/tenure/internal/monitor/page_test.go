package monitor

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"
)

// The page loads fast, also on a phone.
func TestPage_SizeLimit(t *testing.T) {
	var size int64
	require.NoError(t, fs.WalkDir(files, ".", func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		size += info.Size()
		return err
	}))
	require.Less(t, size, int64(100_000))
	require.Greater(t, size, int64(1_000))
}
