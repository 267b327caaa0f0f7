package guard

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// No worker starts while lease renewals are overdue, even one that is ordered during that time.
func TestStart_NotWhileRenewalsAreOverdue(t *testing.T) {
	t.Parallel()
	g := &guard{starter: &starter{}, workers: make(map[int]*worker)}
	deadline := Now() + time.Second
	g.handleOrder(message{Type: orderStart, Worker: 1, Deadline: deadline})
	g.dequeue(g.workers[1]) // It has started.
	for Now() <= deadline-g.workers[1].minRemaining {
		sleepUntil(Now() + clockInterval)
	}
	g.handleOrder(message{Type: orderStart, Worker: 2, Deadline: deadline + time.Microsecond})
	next, _ := g.nextStart()
	require.Nil(t, next)

	g.handleOrder(message{Type: orderDeadlines, Deadlines: map[int]time.Duration{2: Now() + time.Hour}})
	next, _ = g.nextStart()
	require.Equal(t, 2, next.id)
}
