package upgrade

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// export returns what a version exports of a group.
func (c *cluster) export(v *version, group string, flags ...string) string {
	c.t.Helper()
	return c.tenure(v, append([]string{"checkpoint", "export", group, "-"}, flags...)...)
}

// linesOf returns the lines of an export by partition.
func linesOf(t *testing.T, export string) map[string]object {
	t.Helper()

	lines := make(map[string]object)
	for text := range strings.Lines(export) {
		line := decode[object](t, []byte(text))
		lines[fmt.Sprint(line["partition"])] = line
	}

	require.NotEmpty(t, lines, "the export is empty")
	return lines
}

// requireSameLines requires that two exports have the same partitions, and that got has all fields of want.
func requireSameLines(t *testing.T, want, got map[string]object) {
	t.Helper()

	require.Equal(t, slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(got)))
	for partition, line := range want {
		require.Empty(t, lostFields(partition, line, got[partition]))
	}
}

// requireImports has a version import an export under an unused prefix. It requires that the reader then exports the
// same checkpoints from there.
func (c *cluster) requireImports(importer, reader *version, group, export string) {
	c.t.Helper()
	unused := "--prefix=/imported-by-" + importer.name

	_, stderr, err := c.tryTenure(importer, export, "checkpoint", "import", group, "-", unused)
	require.NoError(c.t, err, "%s imports %s:\n%s", importer.name, group, stderr)

	requireSameLines(c.t, checkpointsOf(c.t, export), checkpointsOf(c.t, c.export(reader, group, unused)))
}

// checkpointsOf returns the lines of an export that have a checkpoint, without the fields that an import replaces.
func checkpointsOf(t *testing.T, export string) map[string]object {
	t.Helper()

	lines := linesOf(t, export)
	for partition, line := range lines {
		delete(line, "owner_id")
		delete(line, "last_modified_time")

		if line["absent"] != nil {
			delete(lines, partition)
		}
	}

	return lines
}
