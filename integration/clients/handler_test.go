//go:build integration && sdks

package clients

import (
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// A partition moves while the handler from the JavaScript README is running. Its rejected checkpoint stops the reader,
// so the link is stolen only once.
func TestJavaScript_ReadmeHandlerStopsAfterMove(t *testing.T) {
	t.Parallel()
	s, former, moved := moveDuringHandler(t, readmeProgram(t))
	s.awaitMessage(former, "that its checkpoint was rejected", func(m message) bool { return m.Error == "ownership_lost" })
	s.hub.Append("", 2*eventsPerPartition)
	s.awaitAll()
	require.Equal(t, 1, s.hub.Stats()[moved].Steals)
	_, repeats := s.repeats()
	require.Equal(t, 1, repeats, "only the event that was being handled during the move is repeated")
}

// The README's warning is still true: a handler that catches the error steals the link back from the new owner.
func TestJavaScript_CaughtErrorStealsLinkBack(t *testing.T) {
	t.Parallel()
	const checkpoint = "updateCheckpoint(events.at(-1))"
	s, _, moved := moveDuringHandler(t, replace(t, readmeProgram(t), checkpoint, checkpoint+".catch(() => {})"))
	require.Eventually(t, func() bool { return s.hub.Stats()[moved].Steals > 1 }, awaitTimeout, 100*time.Millisecond)
}

const eventsPerPartition = 10

// readmeProgram returns the README's example with short rounds and JSON output. With the argument "slow", its handler
// blocks until SIGUSR2.
func readmeProgram(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../clients/javascript/README.md")
	require.NoError(t, err)
	program := programs.FindStringSubmatch(string(page))[2]
	program = replace(t, program, "{ endpoints: ['localhost:2379'] }", "")
	program = replace(t, program, ", store);", ", store, { loadBalancingOptions: { updateIntervalInMs: 1000 } });")
	program = replace(t, program, "console.log(context.partitionId, event.body)", "await handle(event)")
	program = replace(t, program, "console.error(error.message); }", "report({ error: error.code }); }")
	return `const report = (line) => console.log(JSON.stringify(line));
const unblocked = process.argv[2] === 'slow' && new Promise((resolve) => process.once('SIGUSR2', resolve));
const handle = (event) => (report(event.body), unblocked);
` + program
}

func replace(t *testing.T, text, old, replacement string) string {
	t.Helper()
	require.Contains(t, text, old)
	return strings.Replace(text, old, replacement, 1)
}

// moveDuringHandler blocks a consumer's handler in both partitions of a hub until a second consumer has taken over one
// of them. It returns the first consumer and that partition.
func moveDuringHandler(t *testing.T, program string) (s *hubTest, former *consumer, moved int) {
	t.Helper()
	endpoints := strings.Join(etcdtest.Start(t).Endpoints(), ",")
	s = newHubTest(t, endpoints, nil, hubsim.Options{Partitions: 2, Events: 2 * eventsPerPartition})
	module := writeModule(t, program)
	former = s.start("former", javascript(t), module, "slow")
	s.await("the handler runs in both partitions", func() bool { return len(s.handled) == 2 })
	s.start("successor", javascript(t), module)
	s.await("the successor has read a partition", func() bool {
		for moved = range 2 {
			if len(s.handled[strconv.Itoa(moved)]) == eventsPerPartition {
				return true
			}
		}
		return false
	})
	former.signal(syscall.SIGUSR2)
	return s, former, moved
}
