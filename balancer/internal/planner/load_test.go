package planner

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
)

// The checkpoints of two partitions do not advance: no events arrive in one, and the handler of the other hangs.
func TestReadArrivals_HungHandlerIsNotIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		store, err := etcdstore.NewWithKeeper(client, nil, nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, store.Close(t.Context())) }()
		group, lags := tenure.NewGroup("orders", "billing"), map[string]int64{"0": 0, "1": 4}
		for id := range lags {
			require.NoError(t, store.SetCheckpoint(t.Context(), tenure.Checkpoint{
				Group: group, PartitionID: id, Position: tenure.At(6),
				State: tenure.CheckpointState{Arrivals: new(int64(1000))},
			}))
		}
		p := newPlanner(Config{
			Records: groups.New(store.Session()), Store: store, Group: group,
			Lag: func(_ context.Context, after tenure.Checkpoint) (int64, error) { return lags[after.PartitionID], nil },
		}, nil, time.Now())
		for range sustainedReadings {
			p.readArrivals(t.Context(), time.Minute)
			require.Equal(t, arrivalRates{"0": 1000, "1": 1000}, *p.arrivals.Load())
		}
		p.readArrivals(t.Context(), time.Minute)
		require.Equal(t, arrivalRates{"0": 0, "1": 1000}, *p.arrivals.Load())
	})
}
