package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
)

// Each new etcd leader gives a control's lease its whole TTL again, so the control can outlast its ExpiresAt.
func TestControl_ShowsThatItIsOverdue(t *testing.T) {
	t.Parallel()

	expiresAt := time.Now()
	pause := Control{Kind: groups.Pause, Control: groups.Control{ExpiresAt: expiresAt}}

	require.Equal(t, "paused (for at least another 5s)", pause.Words(expiresAt.Add(-5*time.Second)))
	require.Equal(t, "paused (about to end)", pause.Words(expiresAt.Add(time.Second)))
	require.Equal(t, "paused (overdue by 10s: each new etcd leader starts its duration over)",
		pause.Words(expiresAt.Add(10*time.Second)))
}
