package consumer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// A partition ID can be the name of a file, and a generation can be any text. Reasons are public, and offsets are not.
func TestPauseReason_QuotesNames(t *testing.T) {
	t.Parallel()

	const name, quoted = "ann's.log", `ann\047s.log'`
	p := &Partition{}
	p.Group = tenure.NewGroup("orders", "billing")
	p.ID = name

	for _, cause := range []error{
		&TruncatedError{}, &disorderError{}, &staleResetError{to: tenure.AtOffset("private"), generation: name},
	} {
		reason := pauseReason(p, cause)
		require.Contains(t, reason, "local/orders/billing $'"+quoted)
		require.NotContains(t, reason, name)
		require.NotContains(t, reason, "private")
	}
}
