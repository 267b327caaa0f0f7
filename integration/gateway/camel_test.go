//go:build integration && sdks

package gateway

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

func TestCamel_RestartAfterBurstRepeatsNothing(t *testing.T) {
	t.Parallel()
	command := camelCommand(readRecipe(t, "Camel"))
	f := newFleetAt(t, hubsim.Options{Partitions: 4, Events: 40})

	// The new group starts after the ten old events of each partition.
	a := f.launch("a", command)
	f.awaitStored(f.group(), 9)

	// If the bean did not wait, the checkpoints of a burst would overtake each other, and leave a lag.
	f.appendToEach(500)
	a.awaitEvent("handled", 509)
	f.verifyCheckpoints()
	f.awaitStored(f.group(), 509)

	// After a clean restart, the route handles only the events that have arrived meanwhile.
	a.stop()
	f.appendToEach(10)
	b := f.launch("b", command)
	f.awaitStored(f.group(), 519)
	b.stop()

	f.verifyOutcome([]string{"10-519", "10-519", "10-519", "10-519"})
}

func TestCamel_JoinDuringBacklogLeavesNoLag(t *testing.T) {
	t.Parallel()
	command := camelCommand(readRecipe(t, "Camel"))
	f := newFleetAt(t, hubsim.Options{Partitions: 2})

	// The first process has prefetched a part of a backlog, and is still handling each partition's first event.
	a := f.launch("a", command)
	f.awaitStored(f.group(), -1)
	a.holdHandlers()
	f.appendToEach(1500)
	a.awaitEvent("handled", 0)

	// A second one takes a partition.
	b := f.launch("b", command)
	moved := b.awaitReport("an event", 0, func(r report) bool { return r.Kind == "handled" }).Partition

	// The page's warning is still true: the former owner continues, although its checkpoints are rejected.
	require.NoError(t, os.Remove(a.hold))
	a.awaitEvent("handled", 100, moved)

	f.awaitStored(f.group(), 1499)
	a.stop()
	f.verify()
}

// camelCommand returns the recipe's command, for a route with the recipe's bean and options.
func camelCommand(r recipe) []string {
	r.t.Helper()
	jvm, err := installCamel()
	require.NoError(r.t, err, "install Camel")

	template, err := os.ReadFile("testdata/camel/Routes.java")
	require.NoError(r.t, err)

	source := filepath.Join(r.t.TempDir(), "Routes.java")
	text := strings.Replace(string(template), "// BEAN", r.find("(?s)```java\n(.*?)```"), 1)
	require.NoError(r.t, os.WriteFile(source, []byte(text), 0o600))

	return r.serveCommand(slices.Concat(jvm, []string{source, r.find("`(checkpointStore=.*?)`")}))
}

// installCamel only copies the libraries. The source depends on the page, so the JVM compiles it at each start.
var installCamel = sync.OnceValues(func() ([]string, error) { return buildJava("testdata/camel") })
