package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCompletion_OffersUnlistedPartitionsInLargeGroup(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"checkpoint/gone", `{"sequence_number":1}`)

	offered := func() []string {
		words := []string{"checkpoint", "--endpoints", s.endpoints, "delete", "orders/billing", "go"}
		return strings.Fields(completeInTime(t, words).stdout)
	}

	require.Contains(t, offered(), "gone")

	s.makeLarge()
	require.Contains(t, offered(), "gone")
}
