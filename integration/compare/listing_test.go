package compare_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/testkit/harness"
)

// listing compares ways to read who owns the partitions.
func (w *environment) listing(t *testing.T, partitions int) comparison {
	t.Helper()
	ctx, group := t.Context(), groupOf("listing")
	won, err := w.store.Claim(ctx, group, "consumer-0", harness.Partitions(partitions), nil)
	require.NoError(t, err)
	require.Len(t, won, partitions)
	mirror, err := w.store.Watch(ctx, group, nil)
	require.NoError(t, err)
	t.Cleanup(mirror.Close)
	prefix := "/tenure/v1/" + group.String() + "/ownership/"
	const (
		raw   = "etcd's range read"
		times = 20
	)
	return comparison{
		name: fmt.Sprintf("List %d ownerships", partitions),
		about: fmt.Sprintf("Each measurement lists the unchanged records %d times, so Tenure does not have to decode "+
			"them again. The mirror is updated by a watch and sends no reads.", times),
		candidates: []candidate{
			{"Tenure", func(*testing.T) measures {
				took := seconds(func() {
					for range times {
						all, err := w.store.ListOwnership(ctx, group)
						require.NoError(t, err)
						require.Len(t, all, partitions)
					}
				})
				seen := seconds(func() {
					for range times {
						require.Len(t, mirror.Snapshot().Ownerships, partitions)
					}
				})
				return measures{duration: took / times, fromMirror: seen / times}
			}},
			{raw, func(*testing.T) measures {
				took := seconds(func() {
					for range times {
						resp, err := w.client.Get(ctx, prefix, clientv3.WithPrefix())
						require.NoError(t, err)
						require.Len(t, resp.Kvs, partitions)
					}
				})
				return measures{duration: took / times, fromMirror: took / times}
			}},
		},
		rows: []row{
			{measure: duration, unit: "ms", scale: 1e3, lessIsBetter: true, peer: raw, target: 1 / 1.3},
			{measure: fromMirror, unit: "µs", scale: 1e6, lessIsBetter: true, peer: raw},
		},
	}
}

const fromMirror = "time from the mirror"
