package e2e

import (
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// withNumber returns an export in which an operator has edited the sequence number.
func withNumber(export, number string) string {
	return regexp.MustCompile(`"sequence_number":\d+`).ReplaceAllString(export, `"sequence_number":`+number)
}

func (f *fleet) importText(group, text, flags string) result {
	f.t.Helper()

	file := filepath.Join(folderWith(f.t, map[string]string{"lines": text}), "lines")
	return f.operate("checkpoint import " + group + " " + file + " " + flags)
}

func (f *fleet) exportText(group string) string {
	f.t.Helper()

	r := f.operate("checkpoint export " + group)
	r.require(f.t, exitOK)
	return r.stdout
}

// consumesOnly checks what a run to the end of a directory prints.
func (f *fleet) consumesOnly(dir string, bodies ...string) {
	f.t.Helper()

	r := f.consumeFiles(dir, "--exit-at-end")
	r.printsNext(bodies...)
	require.Empty(f.t, r.remainingOutput())
	require.NoError(f.t, r.ended())
}

func TestCheckpointImport_EditedNumberReplaysFile(t *testing.T) {
	t.Parallel()
	const group = "orders/billing"
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\ntwo\nthree\n"})
	source := "--source files:" + dir

	f.consumesOnly(dir, "one", "two", "three")
	export := f.exportText(group)

	// Nothing can replace the offset without the file, or for a line that the file lacks.
	f.importText(group, withNumber(export, "0"), "").require(t, exitUsage, "was edited: a", "with --source")
	f.importText(group, withNumber(export, "9"), source).require(t, exitUsage, "name different events")

	f.importText(group, withNumber(export, "0"), source).require(t, exitOK)
	f.consumesOnly(dir, "two", "three")

	// The checkpoint has been written since the export.
	stored := f.exportText(group)
	f.importText(group, withNumber(export, "1"), source).
		require(t, exitUsage, "partitions: a (sequence:1,offset:14@", "remove the offset")
	require.Equal(t, stored, f.exportText(group))

	f.importText(group, withNumber(stored, "-1"), source).require(t, exitOK)
	f.consumesOnly(dir, "one", "two", "three")
}

// All events of a page have the same cursor, so a backup may differ from the checkpoint only in its number.
func TestCheckpointImport_KeepsOffsetOfOlderBackup(t *testing.T) {
	t.Parallel()
	const group = "prod/tickets/sync"
	f := newFleet(t, 1)

	f.importText(group, `{"group":"`+group+`","partition":"0","sequence_number":702,"offset":"page-7"}`, "").
		require(t, exitOK)
	backup := f.exportText(group)
	f.operate("checkpoint reset "+group+" 0 --to sequence:750,offset:page-7").require(t, exitOK)

	f.importText(group, backup, "").require(t, exitOK)
	require.Contains(t, f.exportText(group), `"sequence_number":702,"offset":"page-7"`)
}
