package tenure_test

import (
	"bytes"
	"errors"
	"log"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// withoutTime returns options for a handler that omits the time of each line.
func withoutTime() *slog.HandlerOptions {
	return &slog.HandlerOptions{ReplaceAttr: func(_ []string, attr slog.Attr) slog.Attr {
		if attr.Key == slog.TimeKey {
			return slog.Attr{}
		}

		return attr
	}}
}

func TestLoggerFromSlog_KeepsLevelsAndOrderOfFields(t *testing.T) {
	t.Parallel()

	var out bytes.Buffer
	logger := tenure.LoggerFromSlog(slog.New(slog.NewJSONHandler(&out, withoutTime()))).With(zap.String("owner", "a"))

	logger.Debug("hidden")
	logger.Info("granted", zap.Duration("ttl", 10*time.Second), zap.Int("claims", 2), zap.Error(nil))
	logger.Named("shop").With(zap.Namespace("order")).Error("failed", zap.Error(errors.New("paper jam")))

	//nolint:testifylint // These are two lines, and the order of their fields matters.
	require.Equal(t, `{"level":"INFO","msg":"granted","owner":"a","ttl":"10s","claims":2}
{"level":"ERROR","msg":"failed","logger":"shop","owner":"a","order":{"error":"paper jam"}}
`, out.String())
}

// talkativeError has more in its JSON than in its text.
type talkativeError struct{}

func (talkativeError) Error() string                { return "refused" }
func (talkativeError) MarshalJSON() ([]byte, error) { return []byte(`"sig=madeUpSecret"`), nil }

// This test is not parallel, because it replaces the default logger.
func TestDefaultLogger_WritesRedactedWarningsToSlog(t *testing.T) { //nolint:paralleltest // See above.
	logger := loglimit.New(nil)

	// The program sets its default only after it has created a member. That also redirects package log.
	defer log.SetFlags(log.Flags())
	defer log.SetOutput(log.Writer())
	defer slog.SetDefault(slog.Default())

	var out bytes.Buffer
	slog.SetDefault(slog.New(slog.NewJSONHandler(&out, withoutTime())))

	logger.Info("hidden")
	logger.Warn("failed", zap.Error(errors.New("dial postgres://shop:madeUpSecret@db/orders")))
	logger.Warn("failed", zap.Error(talkativeError{}))

	require.Contains(t, out.String(), `{"level":"WARN","msg":"failed","error":"dial postgres://`)
	require.Contains(t, out.String(), `"error":"refused"`)
	require.NotContains(t, out.String(), "madeUpSecret")
	require.NotContains(t, out.String(), "hidden")
}
