package testkit_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// panicking is a test whose failure another test can observe.
type panicking struct{ testing.TB }

func (panicking) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func TestOutput_AwaitFailsWhenCommandExits(t *testing.T) {
	t.Parallel()

	// A server fails to start.
	var log testkit.Output
	server := testkit.Command("sh", "-c", "echo no such directory >&2; exit 1")
	server.Stderr = &log
	require.NoError(t, server.Start())

	// A test that waits for it ends before its timeout, and shows the reason.
	const want = "the command has exited, and printed \"ready\" 0 times, want 1:\nno such directory\n"
	require.PanicsWithValue(t, want, func() { log.Await(panicking{t}, "ready", 1, time.Minute) })

	// What the server has printed can still be awaited.
	log.Await(t, "no such directory", 1, time.Minute)
	require.Error(t, server.Wait())
}
