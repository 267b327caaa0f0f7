package sdkstart

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

// fakeHub has the partitions "0" and "1".
type fakeHub struct {
	created time.Time
	last    int64                 // the sequence number of each partition's last event
	isEmpty bool                  // all events have expired
	onQuery func(id string) error // called for each query about a partition, unless it is nil
}

func (h *fakeHub) GetEventHubProperties(
	context.Context, *azeventhubs.GetEventHubPropertiesOptions,
) (azeventhubs.EventHubProperties, error) {
	return azeventhubs.EventHubProperties{CreatedOn: h.created, PartitionIDs: []string{"0", "1"}}, nil
}

func (h *fakeHub) GetPartitionProperties(
	_ context.Context, id string, _ *azeventhubs.GetPartitionPropertiesOptions,
) (end azeventhubs.PartitionProperties, err error) {
	if h.onQuery != nil {
		err = h.onQuery(id)
	}

	return azeventhubs.PartitionProperties{
		LastEnqueuedSequenceNumber: h.last, LastEnqueuedOffset: "100", IsEmpty: h.isEmpty,
	}, err
}

// fixture is a new group.
type fixture struct {
	t       *testing.T
	records *groups.Store
	group   tenure.Group
	log     zapcore.Core
	logged  *observer.ObservedLogs
}

func newFixture(t *testing.T) *fixture {
	t.Helper()

	records, err := groups.Open(etcdtest.NewClient(t, etcdtest.Shared()), "/"+testkit.UniqueName(t), zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(records.Close)

	f := &fixture{t: t, records: records, group: tenure.Group{Namespace: "ns", Stream: "orders", Name: "billing"}}
	f.log, f.logged = observer.New(zap.WarnLevel)

	return f
}

func (f *fixture) latest(hub Hub) *Latest {
	return NewLatest(f.records, f.group, hub, func(string) bool { return true }, zap.New(f.log))
}

// checkpoints returns the stored sequence numbers, by partition.
func (f *fixture) checkpoints() map[string]int64 {
	f.t.Helper()

	seen, err := f.records.Read(f.t.Context(), f.group)
	require.NoError(f.t, err)

	numbers := make(map[string]int64)
	for id, c := range seen.Checkpoints.All() {
		numbers[id] = c.Position.SequenceNumber()
	}

	return numbers
}

func refuseSecondPartition(id string) error {
	if id == "1" {
		return errors.New("too many queries")
	}

	return nil
}

func TestLatest_ContinuesFailedAttempt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)

	// The hub answers only for the first partition, so the group stays new.
	hub := &fakeHub{last: 5, onQuery: refuseSecondPartition}
	latest := f.latest(hub)
	require.ErrorIs(t, latest.Start(t.Context()), ErrHub)
	require.Empty(t, f.checkpoints())

	// The next attempt asks only for the second.
	*hub = fakeHub{last: 9}
	require.NoError(t, latest.Start(t.Context()))
	require.Equal(t, map[string]int64{"0": 5, "1": 9}, f.checkpoints())
}

func TestLatest_ForgetsPositionsOfDeletedHub(t *testing.T) {
	t.Parallel()
	f := newFixture(t)

	hub := &fakeHub{created: time.Unix(1, 0), last: 5, onQuery: refuseSecondPartition}
	latest := f.latest(hub)
	require.ErrorIs(t, latest.Start(t.Context()), ErrHub)

	*hub = fakeHub{created: time.Unix(2, 0), last: 1}
	require.NoError(t, latest.Start(t.Context()))
	require.Equal(t, map[string]int64{"0": 1, "1": 1}, f.checkpoints())
}

func TestLatest_SlowProcessKeepsFasterOnesStart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)

	// While one process waits for the hub, another starts the group, and more events arrive.
	faster := f.latest(&fakeHub{last: 5})
	slow := f.latest(&fakeHub{last: 9, onQuery: func(string) error { return faster.Start(t.Context()) }})

	require.NoError(t, slow.Start(t.Context()))
	require.Equal(t, map[string]int64{"0": 5, "1": 5}, f.checkpoints())
}

func TestLatest_WarnsOnceIfItPassesOverEvents(t *testing.T) {
	t.Parallel()
	f := newFixture(t)

	// The second process finds the group started, and passes over nothing.
	require.NoError(t, f.latest(&fakeHub{last: 5}).Start(t.Context()))
	require.NoError(t, f.latest(&fakeHub{last: 9}).Start(t.Context()))

	require.Equal(t, 1, f.logged.FilterMessageSnippet("passing over any events").Len())
}

func TestLatest_IsSilentInEmptyHub(t *testing.T) {
	t.Parallel()
	f := newFixture(t)

	require.NoError(t, f.latest(&fakeHub{last: 5, isEmpty: true}).Start(t.Context()))
	require.Empty(t, f.logged.All())
}
