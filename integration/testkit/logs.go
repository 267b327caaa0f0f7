package testkit

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap/zaptest/observer"
)

// RequireFieldsOnce fails the test if a line of a log has a field twice, which strict JSON parsers reject.
func RequireFieldsOnce(tb testing.TB, logs *observer.ObservedLogs) {
	tb.Helper()

	for _, line := range logs.All() {
		var keys []string
		for _, field := range line.Context {
			// A field without a key, such as a nil error, is not written.
			if field.Key != "" {
				require.NotContains(tb, keys, field.Key, line.Message)
				keys = append(keys, field.Key)
			}
		}
	}
}
