package admin

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/session"
)

// A command gives up on a request after some time. Its --watch must still outlast a longer outage.
func TestFollow_ListsAgainAfterRequestLimit(t *testing.T) {
	t.Parallel()

	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()

	s := startStore(t, etcdtest.Start(t).Client(t), nil).Store.Session
	listings := 0

	err := s.Follow(ctx, session.Feed{From: "a", To: "b", List: func(context.Context) (int64, error) {
		listings++

		switch listings {
		case 1:
			s.Resync(errors.New("the watch has stalled"))
		case 2:
			return 0, context.DeadlineExceeded
		default:
			cancel()
		}

		return 1, nil
	}})

	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, 3, listings)
}
