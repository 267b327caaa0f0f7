//go:build integration && sdks

package gateway

import (
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record"
)

// The application's properties still name a former storage account, which cannot be reached.
func TestSpring_StartJoinKillAndStop(t *testing.T) {
	t.Parallel()
	command := springCommand(readSpringFromEarliest(t))
	f := newFleet(t, 4)
	hub := "EVENTHUB_NAME=" + f.hub.Hub()

	a := f.launch("a", command, hub)
	f.awaitBalanced(a)

	// A deployment may also have set the former account in a variable, with the other spelling that Spring accepts.
	b := f.launch("b", command, hub,
		"SPRING_CLOUD_AZURE_EVENTHUBS_PROCESSOR_CHECKPOINT_STORE_ENDPOINT=https://former.blob.invalid")
	f.awaitBalanced(a, b)

	a.signalClient(syscall.SIGKILL)
	require.NotZero(t, a.awaitExit())
	f.awaitBalanced(b)

	f.verify()
	b.stop()
	require.Zero(t, f.count(record.KindOwnership), "ownerships after the last consumer has stopped")
}

// A binder's own environment takes precedence over the usual variables, so the page repeats them with a prefix.
func TestSpring_OverridesBinderEnvironment(t *testing.T) {
	t.Parallel()
	r := readSpringFromEarliest(t)
	prefix := r.find(`(SPRING_CLOUD_STREAM_BINDERS_HUB_\w+)`)
	r.text = regexp.MustCompile(`--storage-env (SPRING_\S+)`).ReplaceAllString(r.text, "$0 --storage-env "+prefix+"$1")
	command := springCommand(r)
	f := newFleet(t, 1)

	a := f.launch("a", command, "EVENTHUB_NAME="+f.hub.Hub(), "SPRING_PROFILES_ACTIVE=binder")
	f.awaitBalanced(a)
	f.verify()
}

// springCommand returns the recipe's command, with the test's application as the program.
func springCommand(r recipe) []string {
	r.t.Helper()
	program, err := installSpring()
	require.NoError(r.t, err, "install the Spring application")

	return r.serveCommand(program)
}

// readSpringFromEarliest returns the recipe with the start position that it offers as the alternative. That is for a
// hub that gets events before the application is up.
func readSpringFromEarliest(t *testing.T) recipe {
	t.Helper()
	r := readRecipe(t, "Spring")
	r.text = strings.ReplaceAll(r.text, "--start latest", "--start earliest")

	return r
}

var installSpring = sync.OnceValues(func() ([]string, error) {
	java, err := buildJava("testdata/spring", "Application.java")
	return append(java, "billing.Application"), err
})
