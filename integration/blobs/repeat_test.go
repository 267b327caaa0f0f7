//go:build integration

package blobs

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// In these tests, the copy is a step of a deployment, and runs again.

func TestImport_AgainLowersNothing(t *testing.T) {
	t.Parallel()
	s := newStorageTest(t).newContainer()
	s.putCheckpoints(10, 10)
	s.mustRun(true, "checkpoint", "import", group, s.URL())

	// The new fleet continues in partition 1. Even partition 0, which would move forward, stays as it is.
	s.storeInEtcd("1", `"sequence_number":20,"offset":"2000"`)
	s.putCheckpoints(11, 10)
	before := s.positions()
	s.requireRefusal("--allow-rewind", "checkpoint", "import", group, s.URL(), "--force")
	require.Equal(t, before, s.positions())

	// The flag allows it, and the printed lines undo that.
	undo := s.mustRun(true, "checkpoint", "import", group, s.URL(), "--allow-rewind")
	require.NotEqual(t, before, s.positions())
	s.importLines(undo)
	require.Equal(t, before, s.positions())
}

func TestImport_AgainKeepsStateOfEqualCheckpoint(t *testing.T) {
	t.Parallel()
	s := newStorageTest(t).newContainer()
	s.putCheckpoints(10)
	s.storeInEtcd("0", `"sequence_number":10,"offset":"1000","ledger":"record=a","skips":2`)

	before := s.mustRun(true, "checkpoint", "export", group)
	s.mustRun(true, "checkpoint", "import", group, s.URL())
	require.Equal(t, before, s.mustRun(true, "checkpoint", "export", group))

	// Another position would drop the summary.
	s.putCheckpoints(11)
	s.requireRefusal("--ignore-ledger", "checkpoint", "import", group, s.URL())
	s.mustRun(true, "checkpoint", "import", group, s.URL(), "--ignore-ledger")
}

func TestExport_AgainLowersNothing(t *testing.T) {
	t.Parallel()
	s := newStorageTest(t).newContainer()
	s.storeInEtcd("0", `"sequence_number":10,"offset":"1000"`)
	s.storeInEtcd("1", `"sequence_number":10,"offset":"1000"`)

	export := []string{"checkpoint", "export", group, s.URL(), "--names", "exact"}
	s.mustRun(true, export...)
	exported := s.read(namespace, hub, consumers)
	require.Contains(t, s.mustReport(export...), "2 unchanged")

	// The old fleet continues in partition 1.
	s.putCheckpoints(9, 20)
	before := s.read(namespace, hub, consumers)
	s.requireRefusal("--allow-rewind", export...)
	s.requireRefusal("--allow-rewind", append(export, "--dry-run")...)
	require.Equal(t, before, s.read(namespace, hub, consumers))

	s.mustRun(true, append(export, "--allow-rewind")...)
	require.Equal(t, exported, s.read(namespace, hub, consumers))
}

// putCheckpoints lets the client for Go store a checkpoint for each partition, from 0.
func (s *blobContainer) putCheckpoints(numbers ...int64) {
	s.test.t.Helper()
	for partition, n := range numbers {
		checkpoint := goCheckpoint(strconv.Itoa(partition), n, strconv.FormatInt(100*n, 10))
		require.NoError(s.test.t, s.goStore.SetCheckpoint(s.test.t.Context(), checkpoint, nil))
	}
}

func (s *blobContainer) storeInEtcd(partition, fields string) {
	s.test.t.Helper()
	s.importLines(fmt.Sprintf(`{"group":%q,"partition":%q,%s}`, folded, partition, fields))
}

func (s *blobContainer) importLines(lines string) {
	s.test.t.Helper()
	file := filepath.Join(s.test.t.TempDir(), "lines.jsonl")
	require.NoError(s.test.t, os.WriteFile(file, []byte(lines), 0o600))
	s.mustRun(false, "checkpoint", "import", group, file)
}

func (s *blobContainer) requireRefusal(flag string, args ...string) {
	s.test.t.Helper()
	refused := s.run(true, args...)
	require.Equal(s.test.t, 2, refused.status, refused.log)
	require.Contains(s.test.t, refused.log, "add "+flag)
}
