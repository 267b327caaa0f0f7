package loglimit

import (
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestWithFlags_CompletesCommands(t *testing.T) {
	t.Parallel()

	const (
		advice   = "run: tenure checkpoint truncate o/b 1 --after N"
		complete = advice + " --prefix /staging"
	)

	to, written := observer.New(zap.InfoLevel)
	member := WithFlags(New(zap.New(to)), []string{"--prefix", "/staging"})

	// A store gets the member's logger, and adds the same flags.
	store := WithFlags(New(member), []string{"--prefix", "/staging"})

	Off(store.With(zap.String("partition", "1"))).Error("partition paused",
		zap.String("reason", advice), zap.String("remedy", advice), zap.Error(errors.New(advice)),
		zap.String("key", advice), zap.NamedError("cause", io.EOF))

	line := written.All()[0]
	require.Equal(t, map[string]any{
		"partition": "1", "reason": complete, "remedy": complete, "error": complete, "key": advice, "cause": "EOF",
	}, line.ContextMap())
	require.Contains(t, line.Context, zap.NamedError("cause", io.EOF))
}

// A job adds a part's error to its logger before it chooses the message.
func TestWithFlags_CompletesFieldsOfWith(t *testing.T) {
	t.Parallel()

	const advice = "run: tenure checkpoint delete o/b 1"

	to, written := observer.New(zap.InfoLevel)
	WithFlags(New(zap.New(to)), []string{"--prefix", "/staging"}).With(zap.Error(errors.New(advice))).Error("part failed")

	require.Equal(t, advice+" --prefix /staging", written.All()[0].ContextMap()["error"])
}
