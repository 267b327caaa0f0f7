// Package tenuretest builds the tenure command for tests.
package tenuretest

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/testenv"
)

var command = sync.OnceValues(func() (string, error) { return build.Program("tenure", ".", "./cmd/tenure") })

// Main is the TestMain of packages that use [Command]. It runs the tests like [etcdtest.Main], but only in continuous
// integration or if -run names them, because they take long and need more than Go.
func Main(m *testing.M) {
	testenv.RunOnly("")
	etcdtest.Main(m)
}

// Command returns the path of the tenure command, built from this tree. The first call builds it.
func Command(tb testing.TB) string {
	tb.Helper()
	path, err := command()
	require.NoError(tb, err)
	return path
}
