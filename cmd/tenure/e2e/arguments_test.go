package e2e

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// Completion offers the names that exist in etcd, and nothing if etcd does not answer.
func TestCompletion(t *testing.T) {
	t.Parallel()
	s := see(t)
	for args, want := range map[string]string{
		"partition show |":                        "local/orders/billing ns.servicebus.windows.net/orders/$default",
		"top |":                                   "local/orders/billing ns.servicebus.windows.net/orders/$default",
		"partition pause orders/billing |":        "0 1 2 3 4 5 10 11",
		"partition pause orders/billing 2 10 |":   "0 1 3 4 5 11",
		"member drain orders/billing |":           "3ad0f4f2-the-sdks pod-2 pod-3 pod-10",
		"checkpoint reset orders/billing --all |": "0 1 2 3 4 5 10 11",
		"partition list orders/billing |":         "",
		"member drain orders/nobody |":            "",
	} {
		words := append(strings.Fields(strings.TrimSuffix(args, "|")), "")
		words = slices.Insert(words, 1, "--endpoints", s.endpoints)
		r := completeInTime(t, words)
		r.require(t, exitOK)
		lines := strings.Split(strings.TrimSpace(r.stdout), "\n")
		require.Equal(t, want, strings.Join(lines[:len(lines)-1], " "), args)
	}
	r := command(t, nil, "__complete", "top", "--endpoints", "localhost:1", "--dial-timeout", "100ms", "")
	r.require(t, exitOK)
	require.Equal(t, ":36\n", r.stdout, "only the directive for the shell")
}

// completeInTime requests completions. Completion gives up silently if etcd is slow, so a request that took that long
// on a busy machine says nothing, and is repeated.
func completeInTime(t *testing.T, words []string) result {
	t.Helper()
	const givesUpAfter = 3 * time.Second // completeLimit in package cli

	for ctx := harness.Context(t); ; {
		began := time.Now()
		r := command(t, nil, append([]string{"__complete"}, words...)...)
		if time.Since(began) < givesUpAfter {
			return r
		}
		require.NoError(t, ctx.Err(), "completion always times out")
	}
}

func TestFlags_JSONGetsHint(t *testing.T) {
	t.Parallel()

	command(t, nil, "group", "list", "--json").require(t, exitUsage, "unknown flag: --json; use -o json")
	command(t, nil, "--json", "group", "list").require(t, exitUsage, "use -o json")
	command(t, nil, "doctor", "-json").require(t, exitUsage, "use -o json")
	require.NotContains(t, command(t, nil, "version", "--json").stderr, "-o json")
}
