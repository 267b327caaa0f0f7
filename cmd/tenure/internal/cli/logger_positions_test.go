package cli

import (
	"bytes"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/heal"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/redact"
)

// This test is not parallel, because it replaces the default logger.
func TestLogPositions_CanBeCutOutAndImported(t *testing.T) { //nolint:paralleltest // See above.
	const name = "ns.servicebus.windows.net/orders/$default"

	group, err := tenure.ParseGroup(name)
	require.NoError(t, err)

	// A log limits repeated messages, and an offset may contain braces, backslashes and unprintable characters.
	var owned []heal.Owned
	for id := 'a'; id <= 'z'; id++ {
		checkpoint := `{"sequence_number":"9007199254740993","offset":"{\"page\": 2}\\é\u00a0\u007f\udb40\udc01"}`
		owned = append(owned, heal.Owned{Group: group, PartitionID: string(id), Checkpoint: []byte(checkpoint)})
	}

	page, err := os.ReadFile("../../../../docs/runbooks/etcd-lost.md")
	require.NoError(t, err)

	command := regexp.MustCompile(`(?m)^(.* fleet.log .*) > positions.jsonl$`).FindSubmatch(page)
	require.NotNil(t, command)
	script := `cd "$1" && GROUP=$2 && ` + string(command[1])

	for _, format := range []string{formatConsole, FormatJSON, "default", "slog text", "slog JSON"} {
		file, err := os.Create(filepath.Join(t.TempDir(), "fleet.log"))
		require.NoError(t, err)

		logger := loggerOf(t, format, file)
		heal.LogPositions(logger, owned)
		require.NoError(t, logger.Sync())
		require.NoError(t, file.Close())

		cut, err := testkit.Command("sh", "-c", script, "sh", filepath.Dir(file.Name()), name).Output()
		require.NoError(t, err, format)

		lines, err := transfer.ReadLines(bytes.NewReader(cut))
		require.NoError(t, err, format)
		require.Len(t, lines, len(owned), format)

		const offset = "{\"page\": 2}\\é\u00a0\x7f\U000e0001"
		require.Equal(t, tenure.At(9007199254740993).WithOffset(offset), lines[0].Checkpoint.Position, format)
	}
}

// loggerOf returns the command's logger in a format, or a logger of a Go program.
func loggerOf(t *testing.T, format string, file *os.File) *zap.Logger {
	t.Helper()

	switch format {
	case "default":
		// Until a program replaces it, slog's default logger writes through package log.
		previous := log.Writer()
		t.Cleanup(func() { log.SetOutput(previous) })
		log.SetOutput(file)

		return loglimit.New(nil)
	case "slog text":
		return loglimit.New(tenure.LoggerFromSlog(slog.New(slog.NewTextHandler(file, nil))))
	case "slog JSON":
		return loglimit.New(tenure.LoggerFromSlog(slog.New(slog.NewJSONHandler(file, nil))))
	}

	logger, err := newLogger(file, format, "info", redact.Text)
	require.NoError(t, err)

	return logger
}
