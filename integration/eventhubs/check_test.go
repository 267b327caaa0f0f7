//go:build integration

package eventhubs_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/record"
)

func TestConsume_ChecksItsHub(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 1})

	// The command has joined the group and reads the hub.
	p := s.startConsume("--from", "earliest")
	defer p.stop()

	_, err := p.next()
	require.NoError(t, err)

	// The hub goes away, and the member states that.
	s.hub.Stop()
	group := record.FoldGroup(s.group()).String()
	require.Eventually(t, func() bool {
		list, _ := s.command("member", "list", group)
		return strings.Contains(list, "check unsteady") || strings.Contains(list, "check failing")
	}, awaitTimeout, time.Second)
}
