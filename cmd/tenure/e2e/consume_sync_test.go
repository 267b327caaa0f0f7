package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// syncedFile is a regular file whose syncs call a function.
type syncedFile struct {
	*os.File

	onSync func() error
}

func (f syncedFile) Sync() error { return f.onSync() }

const linesCheckpoint = "/tenure/v1/local/shop/lines/checkpoint/a"

// consumeToFile prints a partition of 100 lines to a file, in several batches.
func (s *seen) consumeToFile(t *testing.T, flags string, onSync func() error) result {
	t.Helper()
	dir := folderWith(t, map[string]string{"a": strings.Repeat("line\n", 100)})

	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = file.Close() })

	return s.commandTo(syncedFile{File: file, onSync: onSync},
		"consume --source files:"+dir+" --group shop/lines --exit-at-end "+flags)
}

func TestConsume_SyncsFileBeforeCheckpoint(t *testing.T) {
	t.Parallel()
	s := see(t)

	var syncs atomic.Int64
	r := s.consumeToFile(t, "", func() error {
		syncs.Add(1)
		assert.NotContains(t, s.stored(linesCheckpoint), `"sequence_number":99`)
		return nil
	})

	r.require(t, exitOK)
	require.Contains(t, s.stored(linesCheckpoint), `"sequence_number":99`)

	// A checkpoint round may fall between two batches.
	require.Contains(t, []int64{1, 2}, syncs.Load())
}

func TestConsume_FailedSyncStoresNoCheckpoint(t *testing.T) {
	t.Parallel()
	s := see(t)

	r := s.consumeToFile(t, "--checkpoint-interval 10ms", func() error { return syscall.EIO })

	r.require(t, exitFailure, "standard output cannot be written")
	require.Contains(t, s.stored(linesCheckpoint), `"sequence_number":-1`, "only the start is stored")
}
