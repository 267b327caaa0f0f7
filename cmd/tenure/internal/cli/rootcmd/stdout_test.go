package rootcmd

import (
	"errors"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// Another process has made the pipe non-blocking, and its reader is slow.
func TestOutput_WaitsOnNonBlockingPipe(t *testing.T) {
	t.Parallel()
	var ends [2]int
	require.NoError(t, syscall.Pipe(ends[:]))
	syscall.CloseOnExec(ends[0])
	syscall.CloseOnExec(ends[1])
	from, to := os.NewFile(uintptr(ends[0]), "from"), os.NewFile(uintptr(ends[1]), "to")
	defer from.Close() //nolint:errcheck // It is only read.
	require.NoError(t, syscall.SetNonblock(ends[1], true))
	text := strings.Repeat("0123456789", 100_000) // much more than a pipe can hold
	var writing errgroup.Group
	writing.Go(func() error {
		defer to.Close() //nolint:errcheck // The reader gets all, or the test fails.
		var err error
		for _, write := range []func() (int64, error){
			func() (int64, error) { return io.Copy(blockingFile{to}, strings.NewReader(text)) },
			func() (int64, error) {
				n, err := io.WriteString(blockingFile{to}, text)
				return int64(n), err
			},
		} {
			n, failed := write()
			if err = errors.Join(err, failed); n != int64(len(text)) {
				err = errors.Join(err, io.ErrShortWrite)
			}
		}
		return err
	})
	read, err := io.ReadAll(from)
	require.NoError(t, err)
	require.NoError(t, writing.Wait())
	require.Equal(t, text+text, string(read))
}
