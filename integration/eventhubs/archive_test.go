//go:build integration

package eventhubs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

func TestArchiveExample_JoinAndDeployRepeatNothing(t *testing.T) {
	t.Parallel()
	archive := build.Require(t, buildArchive)
	s := newHubTest(t, hubsim.Options{Partitions: 2, AppendRate: 200})
	first, second := t.TempDir(), t.TempDir()

	// One process is writing a file for each partition.
	old := s.startExample(archive, first)
	awaitFiles(t, first, "0_*.tmp")
	awaitFiles(t, first, "1_*.tmp")

	// Another joins and gets one of them. A deploy then stops the first, and the other partition follows.
	successor := s.startExample(archive, second)
	awaitFiles(t, second, "*.tmp")
	old.Terminate(t)
	awaitFiles(t, second, "0_*.tmp")
	awaitFiles(t, second, "1_*.tmp")
	successor.Terminate(t)

	// Each drain has completed its file, and each owner has continued where the previous one had stopped.
	archived := readArchive(t, first, second)
	require.Len(t, archived, 2)
	for _, p := range archived {
		require.Equal(t, harness.NumbersBelow(len(p.numbers)), p.numbers, "partition %s", p.id)
		awaitCheckpoint(t, s, p.id, slices.Max(p.numbers))
	}
}

func TestArchiveExample_ContinuesInRecreatedHub(t *testing.T) {
	t.Parallel()
	archive := build.Require(t, buildArchive)
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	directory := t.TempDir()

	// The first file is complete after seconds. The partition without events gets none.
	s.hub.Append("0", 50)
	process := s.startExample(archive, directory)
	awaitCheckpoint(t, s, "0", 49)

	// The hub is recreated under the running process. Its next file also begins with event 0.
	s.hub.Recreate(2)
	s.hub.Append("0", 1)
	awaitFiles(t, directory, "0_*.tmp")
	process.Terminate(t)

	// It is recreated again while no process runs. The checkpoint, at event 0, does not apply to the new hub.
	s.hub.Recreate(2)
	s.hub.Append("0", 1)
	process = s.startExample(archive, directory)
	awaitFiles(t, directory, "0_*.tmp")
	process.Terminate(t)

	// No file has replaced another.
	want := []archivedPartition{
		{"0", harness.NumbersBelow(50)}, {"0", harness.NumbersBelow(1)}, {"0", harness.NumbersBelow(1)},
	}
	require.Equal(t, want, readArchive(t, directory))
}

// awaitFiles waits until a file in the directory matches the pattern.
func awaitFiles(t *testing.T, directory, pattern string) {
	t.Helper()
	require.Eventually(t, func() bool {
		names, _ := filepath.Glob(filepath.Join(directory, pattern)) // The pattern is valid.
		return len(names) > 0
	}, awaitTimeout, 20*time.Millisecond, "no file matches %s", pattern)
}

// archivedPartition is the events of one generation of a partition, in the order of the files' names.
type archivedPartition struct {
	id      string
	numbers []int64
}

// readArchive reads the files of stopped processes. None may be temporary or empty.
func readArchive(t *testing.T, directories ...string) (all []archivedPartition) {
	t.Helper()
	var paths []string
	for _, directory := range directories {
		found, err := filepath.Glob(filepath.Join(directory, "*"))
		require.NoError(t, err)
		paths = append(paths, found...)
	}
	slices.SortFunc(paths, func(a, b string) int { return strings.Compare(filepath.Base(a), filepath.Base(b)) })

	var previous []string
	for _, path := range paths {
		require.Equal(t, ".txt", filepath.Ext(path))
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NotEmpty(t, text, path)

		// A name begins with the partition and the generation.
		prefix := strings.Split(filepath.Base(path), "_")[:2]
		if !slices.Equal(prefix, previous) {
			all = append(all, archivedPartition{id: prefix[0]})
		}
		previous = prefix

		p := &all[len(all)-1]
		for line := range strings.Lines(string(text)) {
			var number int64
			var body string
			_, err := fmt.Sscanf(line, "%d %q\n", &number, &body)
			require.NoError(t, err)
			require.Contains(t, body, `"n":`+strconv.FormatInt(number, 10))
			p.numbers = append(p.numbers, number)
		}
	}
	return all
}
