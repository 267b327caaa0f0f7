package guard

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// While the lease is not renewed no worker starts, also if it is ordered only then.
func TestNoWorkerStartsWhileRenewalsAreOverdue(t *testing.T) {
	t.Parallel()
	g := &guard{starter: &starter{}, workers: make(map[int]*worker)}
	renewed, overdue := Now()+time.Hour, Now()+10*time.Minute
	g.handleOrder(message{Type: orderStart, Worker: 1, Deadline: renewed})
	g.handleOrder(message{Type: orderDeadlines, Deadlines: map[int]time.Duration{1: overdue}})
	g.handleOrder(message{Type: orderStart, Worker: 2, Deadline: overdue})
	next, _ := g.nextStart()
	require.Nil(t, next)

	g.handleOrder(message{Type: orderDeadlines, Deadlines: map[int]time.Duration{1: renewed, 2: renewed}})
	next, _ = g.nextStart()
	require.Equal(t, 1, next.id)
}
