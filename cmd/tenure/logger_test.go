package main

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
	logger, err := newLogger(&log, formatJSON, "info", redact.Text)
	require.NoError(t, err)
	workers := []*zap.Logger{logger.With(zap.String("partition", "0")), logger.With(zap.String("partition", "1"))}
	for i := range 1000 {
		workers[i%2].Warn("worker's checkpoint not stored")
	}
	require.Less(t, bytes.Count(log.Bytes(), []byte("\n")), 20)
}
