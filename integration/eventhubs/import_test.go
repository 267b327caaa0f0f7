//go:build integration

package eventhubs_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/record"
)

// importTest is a hub with one partition, whose events 0 to 19 have been consumed.
type importTest struct {
	*hubTest

	name   string // of the group
	backup string // the export at event 19
}

func newImportTest(t *testing.T) *importTest {
	t.Helper()
	testkit.SkipIfShort(t)

	s := &importTest{hubTest: newHubTest(t, hubsim.Options{Partitions: 1, Events: 20})}
	s.name = record.FoldGroup(s.group()).String()
	s.consume()
	s.backup = s.export()

	return s
}

func (s *importTest) succeed(arguments ...string) string {
	s.t.Helper()

	out, err := s.command(arguments...)
	require.NoError(s.t, err, stderrOf(err))
	return out
}

func stderrOf(err error) string {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return string(exit.Stderr)
	}

	return ""
}

// consume returns the events up to the end of the hub.
func (s *importTest) consume() []string {
	s.t.Helper()
	return slices.Collect(strings.Lines(s.succeed("consume", "--group", s.name, "--exit-at-end")))
}

// moveOn consumes the events 20 to 29.
func (s *importTest) moveOn() {
	s.t.Helper()

	s.hub.Append("0", 10)
	require.Len(s.t, s.consume(), 10)
}

func (s *importTest) export() string {
	s.t.Helper()
	return s.succeed("checkpoint", "export", s.name)
}

func (s *importTest) importArguments(line string) []string {
	s.t.Helper()

	file := filepath.Join(s.t.TempDir(), "checkpoints.jsonl")
	require.NoError(s.t, os.WriteFile(file, []byte(line), 0o600))
	return []string{"checkpoint", "import", s.name, file, "--source", "eventhubs"}
}

func (s *importTest) imports(line string, flags ...string) {
	s.t.Helper()
	s.succeed(append(s.importArguments(line), flags...)...)
}

// keeps checks that an import stores the number and the offset of a line.
func (s *importTest) keeps(line string, flags ...string) {
	s.t.Helper()

	position := regexp.MustCompile(`"sequence_number":-?\d+,"offset":"[^"]+"`).FindString(line)
	require.NotEmpty(s.t, position)

	s.imports(line, flags...)
	require.Contains(s.t, s.export(), position)
}

func (s *importTest) refuses(export string, number int) {
	s.t.Helper()
	before := s.export()

	_, err := s.command(s.importArguments(withNumber(export, number))...)
	require.Contains(s.t, stderrOf(err), fmt.Sprintf("lines of partitions: 0 (sequence:%d,offset:", number))
	require.Contains(s.t, stderrOf(err), "remove the offset")
	require.Equal(s.t, before, s.export())
}

func withNumber(line string, number int) string {
	edited := fmt.Sprintf(`"sequence_number":%d`, number)
	return regexp.MustCompile(`"sequence_number":-?\d+`).ReplaceAllString(line, edited)
}

func without(field, line string) string {
	return regexp.MustCompile(`,"`+field+`":"[^"]*"`).ReplaceAllString(line, "")
}

func TestCheckpointImport_EditedNumberReplays(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)

	// The hub has no event 500.
	s.refuses(s.backup, 500)

	s.imports(withNumber(s.backup, 9))
	replayed := s.consume()
	require.Len(t, replayed, 10)
	require.Contains(t, replayed[0], `"sequence_number":10,`)
}

func TestCheckpointImport_RefusesEditedOlderExport(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)
	s.moveOn()
	s.hub.Expire("0", 5)

	// The numbers are before the first event, expired, retained, and past the end.
	for _, number := range []int{-1, 2, 5, 9, 29, 500} {
		s.refuses(s.backup, number)
	}

	// The operator follows the advice.
	s.imports(without("offset", withNumber(s.backup, 9)))
	require.Len(t, s.consume(), 20)

	s.keeps(s.backup)
}

func TestCheckpointImport_KeepsBackupOfExpiredEvent(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)
	s.moveOn()
	s.hub.Expire("0", 25)

	// Only the offset's event has expired.
	s.refuses(s.backup, 27)
	s.keeps(s.backup)

	// Retention has emptied the partition.
	s.succeed("checkpoint", "delete", s.name, "0")
	s.hub.Expire("0", 30)
	s.keeps(s.backup)
}

func TestCheckpointImport_KeepsBackupOfRecreatedHub(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)
	s.hub.Recreate(1)
	s.hub.Append("0", 30)

	// The simulated hub has the same offsets again, so we give the backup another number.
	backup := withNumber(s.backup, 9)
	for _, line := range []string{backup, without("generation", backup)} {
		s.succeed("checkpoint", "reset", s.name, "0", "--to", "earliest")
		s.keeps(line)
	}
}

func TestCheckpointImport_KeepsBackupFromBeforeGeoReplication(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)
	s.moveOn()

	s.hub.Promote(0)
	s.keeps(s.backup)
}

func TestCheckpointImport_ChecksNeitherLostNorUnchangedLines(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)

	// etcd has lost the checkpoint. The backup's number is wrong, as that of a blob can be.
	s.succeed("checkpoint", "delete", s.name, "0")
	s.keeps(withNumber(s.backup, 9), "--lost")

	// The only request is for the hub's properties.
	before := s.hub.Requests()
	s.keeps(s.export())
	require.Equal(t, before.Links, s.hub.Requests().Links)
	require.Equal(t, before.Queries+1, s.hub.Requests().Queries)
}

func TestCheckpointImport_KeepsBackupIfHubHasExclusiveReader(t *testing.T) {
	t.Parallel()
	s := newImportTest(t)
	s.moveOn()

	// Another program reads $Default, where the command looks for events.
	other, err := azeventhubs.NewConsumerClientFromConnectionString(s.hub.HubConnectionString(), "",
		azeventhubs.DefaultConsumerGroup, nil)
	require.NoError(t, err)
	defer other.Close(t.Context()) //nolint:errcheck // Nothing was written.

	link, err := other.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{
		StartPosition: azeventhubs.StartPosition{Earliest: new(true)}, OwnerLevel: new(int64(1)),
	})
	require.NoError(t, err)
	defer link.Close(t.Context()) //nolint:errcheck // Nothing was written.

	_, err = link.ReceiveEvents(t.Context(), 1, nil)
	require.NoError(t, err)

	s.keeps(s.backup)
	require.Zero(t, s.hub.Stats()[0].Steals)
}
