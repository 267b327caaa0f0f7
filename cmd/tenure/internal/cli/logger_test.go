package cli

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/redact"
)

// A fleet whose checkpoints etcd refuses does not fill its log.
func TestNewLogger_LimitsRepeatedMessages(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	logger, err := newLogger(&log, FormatJSON, "info", redact.Text)
	require.NoError(t, err)
	workers := []*zap.Logger{logger.With(zap.String("partition", "0")), logger.With(zap.String("partition", "1"))}
	for i := range 1000 {
		workers[i%2].Warn("worker's checkpoint not stored")
	}
	require.Less(t, bytes.Count(log.Bytes(), []byte("\n")), 20)
}

func TestNewLogger_EscapesControls(t *testing.T) {
	t.Parallel()

	// JSON allows DEL, a C1 control, a bidirectional override and an isolate unescaped.
	const (
		controls        = "\x7f\u009b\u202e\u2066"
		escapedControls = `\u007f\u009b\u202e\u2066`
	)

	for _, format := range []string{formatConsole, FormatJSON} {
		var log bytes.Buffer
		logger, err := newLogger(&log, format, "info", redact.Text)
		require.NoError(t, err)

		logger.Info("message "+controls, zap.String("request", "field "+controls))
		require.Contains(t, log.String(), "message "+escapedControls)
		require.Contains(t, log.String(), "field "+escapedControls)
	}
}
