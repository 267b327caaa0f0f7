package groups

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A member with a fixed owner ID restarts again and again. That must not push out the others, or its own record.
func TestDepartures_CountEachOwnerIDOnce(t *testing.T) {
	t.Parallel()
	gone := Departures{Records: make(map[string]MemberRecord)}

	gone.Add("once", MemberRecord{})
	for range MaxDepartures + 10 {
		gone.Add("often", MemberRecord{})
	}

	require.Len(t, gone.Records, 2)
	require.Len(t, gone.order, 2)
}
