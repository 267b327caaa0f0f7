package cluster

import (
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

func TestFindCompacted_FromAnyGuess(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	const latest = 9
	for range latest - 1 {
		_, err := client.Put(t.Context(), "/other", "")
		require.NoError(t, err)
	}
	for _, compacted := range []int64{0, 2, 5, latest} {
		if compacted > 0 {
			_, err := client.Compact(t.Context(), compacted)
			require.NoError(t, err)
		}
		for guess := range int64(latest + 3) { // After a restore, it may be in the future.
			s, err := TakeSample(t.Context(), client, "/tenure/v1/", nil, Sample{Compacted: guess})
			require.NoError(t, err)
			require.Equal(t, compacted, s.Compacted, "guess %d", guess)
		}
	}
}

func TestForecast_PredictsGrowthFromCheckpoints(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	client := etcd.Client(t)
	store, err := groups.Open(client, "/tenure/v1", zap.NewNop())
	require.NoError(t, err)
	defer store.Close()
	take := func() Sample {
		etcd.Node(0).Server().Server.Backend().ForceCommit()
		all, err := admin.ListGroups(t.Context(), store)
		require.NoError(t, err)
		s, err := TakeSample(t.Context(), client, "/tenure/v1/", all, Sample{})
		require.NoError(t, err)
		return s
	}
	from := take()
	puts := make([]clientv3.Op, 64)
	for i := range puts {
		puts[i] = clientv3.OpPut("/tenure/v1/local/orders/billing/checkpoint/"+strconv.Itoa(i),
			`{"sequence_number":123456,"owner_id":"billing-7d9f8b6c5d-x2k4q","last_modified_time":"2026-01-01T00:00:00Z"}`)
	}
	for range 50 {
		_, err := client.Txn(t.Context()).Then(puts...).Commit()
		require.NoError(t, err)
	}
	to := take()
	grown := to.Used - from.Used
	from.At, from.Used = to.At.Add(-time.Second), to.Used
	require.InEpsilon(t, grown, NewForecast(from, to).BytesPerSecond, 0.2)
}

func TestForecast_FromSamples(t *testing.T) {
	t.Parallel()
	const hour, perHour, quota = 3600, 3600 * 1000, 10 * 3600 * 1000
	group, start := tenure.NewGroup("orders", "billing"), time.Now()
	// after returns the sample of an etcd that has written one checkpoint of 1,000 bytes each second.
	after := func(hours, compactedHours int64) Sample {
		return Sample{
			At: start.Add(time.Duration(hours) * time.Hour), Revision: hours * hour, Compacted: compactedHours * hour,
			Used: (hours - compactedHours) * perHour, Quota: quota,
			writes: map[tenure.Group]groups.Writes{group: {Count: hours * hour, Keys: 1, Bytes: 850}},
		}
	}
	idle, others, unlimited := after(2, 1), after(2, 0), after(2, 1)
	idle.At = idle.At.Add(time.Hour)
	others.Used += perHour
	unlimited.Quota = 0
	for name, test := range map[string]struct {
		from, to  Sample
		hoursLeft float64
		compacts  bool
	}{
		"never compacted":          {after(1, 0), after(2, 0), 8, false},
		"compacted every hour":     {after(100, 99), after(101, 100), 9, true},
		"compacted once, long ago": {after(7, 1), after(8, 1), 3, false},
		"others write as much":     {after(1, 0), others, 3.5, false},
		"nothing is written":       {after(2, 1), idle, math.Inf(1), true},
		"no quota":                 {after(1, 0), unlimited, math.Inf(1), true},
		"restored":                 {after(5, 1), idle, math.Inf(1), true},
	} {
		f := NewForecast(test.from, test.to)
		require.InDelta(t, test.hoursLeft*hour, f.SecondsLeft, 1, name)
		require.Equal(t, test.compacts, f.Compacts(), name)
	}
}
