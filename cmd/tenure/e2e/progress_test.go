//go:build unix

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The other tests of progress set IsAttended themselves. This one lets the command find out.
func TestProgress_ShowsOnTerminal(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%03d", 63, `{"sequence_number":1}`)

	x := onTerminal(t, "checkpoint", "delete", "orders/billing", "--removed", "--endpoints", s.endpoints)
	x.shows("63 deleted")
	require.Contains(t, x.text(), "62 of 63 checkpoints deleted")
}
