//go:build integration && sdks

package gateway

import (
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// The handler fails when its checkpoint is rejected. That stops the reader, so the link is stolen only once.
func TestJavaScript_FailingHandlerStopsAfterMove(t *testing.T) {
	t.Parallel()
	f, successor, moved := moveDuringHandler(t, javascript)

	f.appendToEach(10)
	successor.awaitEvent("checkpointed", 19, strconv.Itoa(moved))
	f.verify()

	require.Equal(t, 1, f.hub.Stats()[moved].Steals)
	f.update(func() {
		require.Equal(t, "0-0 0-19", formatRuns(f.order[strconv.Itoa(moved)]), "only the held event is repeated")
	})
}

// The warning in docs/blob-gateway/clients.md is still true: a handler that catches the error steals the link back.
func TestJavaScript_CaughtErrorStealsLinkBack(t *testing.T) {
	t.Parallel()
	f, _, moved := moveDuringHandler(t, javascriptUsage("catch-rejection"))

	require.Eventually(t, func() bool { return f.hub.Stats()[moved].Steals > 1 }, awaitTimeout, pollInterval)
}

// The warning in docs/blob-gateway/clients.md is still true: an error with "retryable: true" loses its batch on both
// stores.
func TestJavaScript_RetryableErrorSkipsBatch(t *testing.T) {
	t.Parallel()

	forEachStore(t, func(t *testing.T, store store) {
		t.Helper()

		f := throttleEvent5(t, store, javascriptUsage("throw-retryable"))
		f.verifyOutcome([]string{"0-4 6-9", "0-9"})
	})
}

// The advice in docs/blob-gateway/clients.md works: if the same error is wrapped, the client resumes from the
// checkpoint.
func TestJavaScript_WrappedErrorLosesNothing(t *testing.T) {
	t.Parallel()

	f := throttleEvent5(t, onGateway, javascriptUsage("wrap-errors"))
	f.verifyOutcome([]string{"0-9", "0-9"})
	f.verify()
}

// throttleEvent5 runs a program whose handler fails once at event 5 of partition 0, until it has checkpointed event 9
// of both partitions.
func throttleEvent5(t *testing.T, store store, program client) *fleet {
	t.Helper()
	f := newFleetOn(t, store, hubsim.Options{Partitions: 2, Events: 10})

	// The client first opens both partitions. If its only reader failed, it would wait for its ownership to expire.
	node := f.serve("javascript", program)
	node.awaitEvent("checkpointed", 4)

	// The handler fails at the next event, and processError logs that.
	f.appendToEach(5)
	node.awaitReport("the error", 0, func(r report) bool { return strings.HasPrefix(r.log, "partition 0: ") })
	node.awaitEvent("checkpointed", 9)

	return f
}

// moveDuringHandler moves a partition to a second process while the first one's handler runs, and returns when that
// handler's checkpoint has been rejected.
func moveDuringHandler(t *testing.T, program client) (f *fleet, successor *consumer, moved int) {
	t.Helper()
	f = newFleetAt(t, hubsim.Options{Partitions: 2})

	// The first process waits at event 0 of both partitions.
	former := f.serve("former", program)
	former.holdHandlers()
	f.appendToEach(10)
	former.awaitEvent("holding", 0)

	// The second one takes a partition, and reads it to its end.
	successor = f.serve("successor", program)
	id := successor.awaitReport("its partition", 0, func(r report) bool { return r.Kind == "opened" }).Partition
	successor.awaitEvent("checkpointed", 9, id)

	require.Equal(t, http.StatusPreconditionFailed, former.checkpointHeld(event{id, 0}).Status)

	moved, err := strconv.Atoi(id)
	require.NoError(t, err)

	return f, successor, moved
}
