package loglimit

import (
	"fmt"
	"io"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// verboseError has a secret only in the form that zap logs as errorVerbose.
type verboseError struct{}

func (verboseError) Error() string { return "request failed" }

func (verboseError) Format(to fmt.State, _ rune) { _, _ = io.WriteString(to, "password=open-sesame") }

func TestLogger_RedactsErrors(t *testing.T) {
	t.Parallel()
	to, written := observer.New(zap.InfoLevel)
	log := New(zap.New(to))
	err := &url.Error{Op: "Get", URL: "https://shop/orders?api-key=open-sesame", Err: io.EOF}

	log.Warn("event failed", zap.Error(err))
	log.With(zap.NamedError("cause", err)).Info("draining")
	Off(log).Error("partition paused", zap.Error(verboseError{}))

	const hidden = `Get "https://shop/orders?api-key=***": EOF`
	lines := written.All()
	require.Equal(t, map[string]any{"error": hidden}, lines[0].ContextMap())
	require.Equal(t, map[string]any{"cause": hidden}, lines[1].ContextMap())
	require.Equal(t, map[string]any{"error": "request failed"}, lines[2].ContextMap())
}

func TestLogger_KeepsErrorWithoutSecret(t *testing.T) {
	t.Parallel()
	to, written := observer.New(zap.InfoLevel)

	New(zap.New(to)).Warn("event failed", zap.Error(io.EOF))

	require.Same(t, io.EOF, written.All()[0].Context[0].Interface)
}

// countedError counts how often it is formatted.
type countedError struct{ calls int }

func (e *countedError) Error() string { e.calls++; return "failed" }

func TestLogger_DisabledLevelFormatsNoError(t *testing.T) {
	t.Parallel()
	to, _ := observer.New(zap.InfoLevel)
	err := new(countedError)

	New(zap.New(to)).Debug("event failed", zap.Error(err))

	require.Zero(t, err.calls)
}
