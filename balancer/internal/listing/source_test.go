package listing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Calls with other reasons have served many failures. The next failure still waits for only one rest.
func TestFailureBudget_HasNoDebt(t *testing.T) {
	t.Parallel()

	now := time.Now()
	var budget failureBudget
	for range 100 {
		budget.spend(now)
	}

	require.Equal(t, now.Add(FailureRest), budget.allowsAt)
}
