package connect

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A new value is used immediately. If it cannot be read, the last one stays in use.
func TestReloading_ReloadsAndKeepsLastValidValue(t *testing.T) {
	file := filepath.Join(t.TempDir(), "number")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	core, logged := observer.New(zap.WarnLevel)
	read := func() (int, error) {
		text, err := os.ReadFile(file)
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(string(text))
	}
	_, err := reloading(zap.New(core), read)
	require.ErrorIs(t, err, os.ErrNotExist)
	write("1")
	latest, err := reloading(zap.New(core), read)
	require.NoError(t, err)
	require.Equal(t, 1, latest())
	write("2")
	require.Equal(t, 2, latest())
	write("half")
	require.Equal(t, 2, latest())
	require.Equal(t, 2, latest())
	require.Equal(t, 1, logged.Len(), "one failure is logged once")
	require.NoError(t, os.Remove(file))
	require.Equal(t, 2, latest())
	require.Equal(t, 2, logged.Len())
	write("3")
	require.Equal(t, 3, latest())
}
