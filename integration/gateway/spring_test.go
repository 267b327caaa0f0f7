//go:build integration && sdks

package gateway

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/internal/record"
)

// The application's properties still name a former storage account, which cannot be reached.
func TestSpring_StartJoinKillAndStop(t *testing.T) {
	t.Parallel()
	command := springCommand(t, readPage(t))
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
	page := readPage(t)
	prefix := regexp.MustCompile(`SPRING_CLOUD_STREAM_BINDERS_HUB_\w+`).FindString(page)
	require.NotEmpty(t, prefix, "the page has no prefix for the binder hub")
	page = regexp.MustCompile(`--storage-env (SPRING_\S+)`).ReplaceAllString(page, "$0 --storage-env "+prefix+"$1")
	command := springCommand(t, page)
	f := newFleet(t, 1)

	a := f.launch("a", command, "EVENTHUB_NAME="+f.hub.Hub(), "SPRING_PROFILES_ACTIVE=binder")
	f.awaitBalanced(a)
	f.verify()
}

func readPage(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/blob-gateway.md")
	require.NoError(t, err)
	return string(page)
}

// springCommand returns the page's command for Spring, with the test's application as the program. The address of etcd
// comes from the environment instead. And the hub gets events before the application is up, so the group starts at the
// earliest one, which the page offers as the alternative.
func springCommand(t *testing.T, page string) []string {
	t.Helper()
	recipe := regexp.MustCompile(`(?s)### Spring Cloud Azure\n.*?tenure serve --endpoints \S+(.*?) -- java `).
		FindStringSubmatch(page)
	require.NotNil(t, recipe, "the page has no command for Spring")
	flags := strings.Fields(strings.NewReplacer("\\\n", "", "--start latest", "--start earliest").Replace(recipe[1]))

	program, err := installSpring()
	require.NoError(t, err, "install the Spring application")

	return slices.Concat([]string{tenurebin.Path(t), "serve"}, flags, []string{"--"}, program)
}

var installSpring = sync.OnceValues(func() ([]string, error) {
	java, err := buildJava("testdata/spring", "Application.java")
	return append(java, "billing.Application"), err
})
