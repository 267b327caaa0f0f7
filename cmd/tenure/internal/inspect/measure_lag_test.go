package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
)

func TestMeasure_HasNoTotalWhileAnyLagIsUnknown(t *testing.T) {
	v := &View{Snapshot: &groups.Snapshot{}, Partitions: []Partition{{ID: "0"}, {ID: "1"}}}
	v.Lag = UnknownLag

	require.Negative(t, v.Measure(map[string]*int64{"0": new(int64)}, nil).Lag)

	v.Partitions[1].Condition.State = Finished
	require.Zero(t, v.Measure(map[string]*int64{"0": new(int64)}, nil).Lag)
}
