// Package tenurebin builds the tenure command for tests.
package tenurebin

import (
	"flag"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

var command = sync.OnceValues(func() (string, error) { return build.Program("tenure", ".", "./cmd/tenure") })

// Main is the TestMain of packages whose tests all run the command or other programs. It is [etcdtest.Main], but runs
// no tests with -short.
func Main(m *testing.M) {
	if flag.Parse(); testing.Short() {
		return
	}
	etcdtest.Main(m)
}

// Path returns the path of the tenure command, built from this tree. The first call builds it.
func Path(tb testing.TB) string {
	tb.Helper()
	path, err := command()
	require.NoError(tb, err)
	return path
}

// Event is an event that the command printed.
type Event struct {
	Partition      string `json:"partition"`
	SequenceNumber int64  `json:"sequence_number"`
	Body           string `json:"body"`
}
