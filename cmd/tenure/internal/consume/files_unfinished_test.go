package consume

import (
	"bytes"
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// watchLog returns what the stream logs from now on.
func (f *folder) watchLog() *observer.ObservedLogs {
	core, logs := observer.New(zap.WarnLevel)
	f.log = zap.New(core)

	return logs
}

func TestCheckLastLines_NamesEachIdleFileWithoutNewline(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	f.write("empty", "")
	f.write("mark", "\ufeff")
	f.write("short", "\n")
	f.write("windows", "\ufeffone\r\n")
	began := time.Now().Add(time.Hour)
	require.NoError(t, f.checkLastLines(t.Context(), began))

	f.write("a", "1")
	f.write("b", "one\ntwo")
	f.write("c", "\ufeff1")

	// A signal has arrived at the end of the run.
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorContains(t, f.checkLastLines(stopped, began), "has no newline, in: a b c\n")
}

func TestCheckLastLines_OnlyWarnsWhileFileIsWritten(t *testing.T) {
	t.Parallel()
	f := newFolder(t)
	logs := f.watchLog()

	// The file server's clock is a minute ahead.
	began := time.Now()
	f.write("a", "one\ntw")
	require.NoError(t, os.Chtimes(f.path("a"), time.Time{}, began.Add(time.Minute)))

	require.NoError(t, f.checkLastLines(t.Context(), began))
	require.Equal(t, 1, logs.FilterField(zap.String("partition", "a")).Len())
}

func TestCheckLastLines_FileFromFutureIsIdle(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	began := time.Now()
	f.write("a", "one\ntwo")
	require.NoError(t, os.Chtimes(f.path("a"), time.Time{}, began.Add(time.Hour)))

	require.ErrorContains(t, f.checkLastLines(t.Context(), began), "has no newline, in: a")
}

func TestPeek_WarnsOfLastLineWithoutNewline(t *testing.T) {
	t.Parallel()
	f := newFolder(t)
	logs := f.watchLog()

	f.write("a", "one\n")
	f.write("b", "two\nthree")

	var out bytes.Buffer
	require.NoError(t, f.Peek(t.Context(), &out, Window{}))
	require.NotContains(t, out.String(), "three")
	require.Equal(t, 1, logs.Len())
	require.Equal(t, 1, logs.FilterField(zap.String("partition", "b")).Len())
}
