package e2e

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestGroupStuckAfter_SetsAndRemovesLimit(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	s := see(t)
	const group = "/tenure/v1/local/orders/nightly/"

	// The limit is set before the group's first run.
	s.operate("group stuck-after local/orders/nightly 26h").require(t, exitOK, "the group is new")
	s.put(group+"checkpoint/0", `{"sequence_number":7}`)
	require.Contains(t, s.operate("group show orders/nightly").stdout, "stuck after 26h")

	s.operate("group stuck-after orders/nightly never").require(t, exitOK)
	require.Contains(t, s.operate("doctor").stdout, "it never pages")

	// A corrupt record can be replaced.
	s.put(group+"control/stuck-after", `{"seconds":1}`)
	require.Contains(t, s.operate("group show orders/nightly").stdout, "The default limit applies")
	s.operate("group stuck-after orders/nightly default").require(t, exitOK)
	require.NotContains(t, s.operate("group show orders/nightly").stdout, "limit")
}

func TestGroupStuckAfter_CreatesNoSecondGroup(t *testing.T) {
	t.Parallel()
	s := see(t)
	const group = "example.servicebus.windows.net/orders/export"

	// Before the first run, a short name does not tell which group is meant.
	s.operate("group stuck-after orders/export 26h").require(t, exitUsage, "needs its full name")
	s.operate("group stuck-after Orders/Export 26h").require(t, exitUsage, "needs its full name")

	// The guide's command works.
	guide, err := os.ReadFile("../../../docs/go/consumer.md")
	require.NoError(t, err)
	s.operate(string(regexp.MustCompile(`group stuck-after .* 26h`).Find(guide))).require(t, exitOK, "the group is new")

	// The hub's group runs. It has the limit, and is the only one with its short name.
	s.put("/tenure/v1/"+group+"/checkpoint/0", `{"sequence_number":7}`)
	require.Contains(t, s.operate("group show "+group).stdout, "stuck after 26h")
	s.operate("group stuck-after orders/export 27h").require(t, exitOK, "using group "+group)
}

func TestGroupStuckAfter_RejectsInvalidLimit(t *testing.T) {
	t.Parallel()

	for _, limit := range []string{"0", "30s", "2d", "99999h"} {
		command(t, nil, "group", "stuck-after", "orders/nightly", limit).require(t, exitUsage, "never or default", limit)
	}
}
