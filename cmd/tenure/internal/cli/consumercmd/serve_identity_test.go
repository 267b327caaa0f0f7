package consumercmd

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/internal/background"
)

// watchedGroup is in Azure's domain, whose hubs are asked with the identity. No test connects to it.
var watchedGroup = tenure.Group{Namespace: "example.servicebus.windows.net", Stream: "orders", Name: "billing"}

// hubsWithIdentity returns clients whose queries are simulated. Each finds two partitions, after a delay.
func hubsWithIdentity(t *testing.T, delay time.Duration) *hubClients {
	t.Helper()

	hubs := newHubClients(hubconn.Credentials{}, nil, zap.NewNop())
	hubs.identity.ask = func(ctx context.Context, _ tenure.Group) (hubDescription, error) {
		background.Pause(ctx, delay)
		return hubDescription{ids: []string{"0", "1"}, generation: "first"}, nil
	}

	t.Cleanup(hubs.identity.close)

	return hubs
}

// Otherwise a restarted program would open the checkpoints of a deleted hub again.
func TestIdentityWatch_FirstRequestWaitsForHub(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hubs := hubsWithIdentity(t, 2*time.Second)
		began := time.Now()

		require.Equal(t, "first", hubs.describe(t.Context(), watchedGroup).generation)
		require.Equal(t, 2*time.Second, time.Since(began))
	})
}

func TestIdentityWatch_SlowIdentityDelaysRequestsOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hubs := hubsWithIdentity(t, identityTimeout)
		began := time.Now()

		require.Zero(t, hubs.describe(t.Context(), watchedGroup))
		require.Zero(t, hubs.describe(t.Context(), watchedGroup))
		require.Equal(t, hubTimeout, time.Since(began))
	})
}

func TestFirstEvent_IgnoresPartitionsFromIdentity(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hubs := hubsWithIdentity(t, 0)
		require.Len(t, hubs.describe(t.Context(), watchedGroup).ids, 2)

		// The hub has gained partition 2 since it was last asked.
		start, err := newGroupStarts(hubs, nil, zap.NewNop(), nil).firstEvent(t.Context(), watchedGroup, "2")
		require.NoError(t, err)
		require.Equal(t, "first", start.Generation())
	})
}
