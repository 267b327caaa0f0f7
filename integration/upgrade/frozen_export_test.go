package upgrade

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFrozen_RecordsExportAsBefore(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		for _, group := range set.records(t).groupsWith("checkpoint/") {
			requireSameLines(t, linesOf(t, set.file(t, exportFile(group))), linesOf(t, c.export(current, group)))
		}
	})
}

func TestFrozen_ExportsImport(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		for _, group := range set.records(t).groupsWith("checkpoint/") {
			c.requireImports(current, current, group, set.file(t, exportFile(group)))
		}
	})
}

// Only its line holds a part without a checkpoint, such as one that has failed at its first step.
func TestFrozen_ExportOfJobImportsAllParts(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		const unused = "--prefix=/imported"
		export := set.file(t, exportFile(jobGroup))

		_, stderr, err := c.tryTenure(current, export, "checkpoint", "import", jobGroup, "-", unused)
		require.NoError(t, err, stderr)

		want := linesOf(t, export)
		maps.DeleteFunc(want, func(_ string, line object) bool { return line["absent"] == nil })
		require.NotEmpty(t, want)

		got := linesOf(t, c.export(current, jobGroup, unused))
		maps.DeleteFunc(got, func(_ string, line object) bool { return line["absent"] == nil })
		requireSameLines(t, want, got)
	})
}
