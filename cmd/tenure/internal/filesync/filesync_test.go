package filesync

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// slowFile is a regular file. Each sync waits for its result.
type slowFile struct {
	*os.File

	results chan error
}

func (f slowFile) Sync() error { return <-f.results }

// newWritten returns a writer that has written a line to a slowFile.
func newWritten(t *testing.T, onFailed func(error)) (w *Writer, results chan<- error) {
	t.Helper()
	created, err := os.Create(filepath.Join(t.TempDir(), "out"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = created.Close() })

	f := slowFile{File: created, results: make(chan error)}
	w = NewWriter(f, onFailed)
	_, err = io.WriteString(w, "one\n")
	require.NoError(t, err)

	return w, f.results
}

// A sync too many would deadlock the test.
func TestSync_IsShared(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, results := newWritten(t, nil)

		// Ten partitions store their checkpoints, and need one sync.
		var round sync.WaitGroup
		for range 10 {
			round.Go(func() { assert.NoError(t, w.Sync(t.Context())) })
		}

		// A line is written during that sync, so it needs another.
		synctest.Wait()
		_, _ = io.WriteString(w, "two\n")
		results <- nil
		round.Wait()

		round.Go(func() { assert.NoError(t, w.Sync(t.Context())) })
		results <- nil
		round.Wait()

		// Without new lines, none is needed.
		require.NoError(t, w.Sync(t.Context()))
	})
}

func TestSync_FailureIsFinal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var failures []error
		w, results := newWritten(t, func(err error) { failures = append(failures, err) })

		go func() { results <- syscall.EIO }()
		require.ErrorIs(t, w.Sync(t.Context()), syscall.EIO)
		require.ErrorIs(t, w.Sync(t.Context()), syscall.EIO)
		require.Equal(t, []error{syscall.EIO}, failures)
	})
}

func TestSync_HungDiskDoesNotBlockCanceledCaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, results := newWritten(t, nil)
		defer close(results)

		ctx, cancel := context.WithCancel(t.Context())
		go func() { synctest.Wait(); cancel() }()
		require.ErrorIs(t, w.Sync(ctx), context.Canceled)
	})
}

func TestSync_AcceptsFileSystemWithoutSync(t *testing.T) {
	t.Parallel()
	w, results := newWritten(t, nil)

	go func() { results <- syscall.EINVAL }()
	require.NoError(t, w.Sync(t.Context()))
}
