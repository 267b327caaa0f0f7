package compare_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

const (
	directories         = 100
	directoryPartitions = 1024

	oneOwner, manyOwners = "1 claim is visible everywhere", "128 claims are visible everywhere"
	lookup               = "a lookup"
)

// directory compares directories with plain etcd watches and reads, and returns the tables.
func (w *environment) directory(t *testing.T, rounds int) string {
	t.Helper()
	ours, bare := groupOf("directory"), groupOf("watched")
	const peer = "a bare watch, or a single-key read"
	var requests []float64
	w.reclaim(t, ours, directoryPartitions, "first:80")
	w.reclaim(t, bare, directoryPartitions, "first:80")
	var opened, watches []follower
	for range directories {
		client := etcdtest.NewClient(t, w.endpoints)
		opened, watches = append(opened, followDirectory(t, client, ours)), append(watches, followWatch(t, client, bare))
	}
	o := comparison{
		name: "Find the owner of a partition",
		about: fmt.Sprintf("%d directories follow a group with %d partitions. Each has its own client. They run in one "+
			"process, and etcd in another. Time is measured from sending the claims until the last directory has seen "+
			"them. The bare watches only count events.", directories, directoryPartitions),
		candidates: []candidate{
			{"Tenure", func(t *testing.T) measures {
				t.Helper()
				took, sent := w.lookups(t, ours)
				requests = append(requests, sent)
				return measures{
					oneOwner: w.spread(t, ours, 1, opened), manyOwners: w.spread(t, ours, 128, opened), lookup: took,
				}
			}},
			{peer, func(t *testing.T) measures {
				t.Helper()
				const reads = 200
				took := seconds(func() {
					for i := range reads {
						_, err := w.client.Get(t.Context(), ownershipsOf(bare)+strconv.Itoa(i))
						require.NoError(t, err)
					}
				})
				return measures{
					oneOwner: w.spread(t, bare, 1, watches), manyOwners: w.spread(t, bare, 128, watches),
					lookup: took / reads,
				}
			}},
		},
		rows: []row{
			{measure: lookup, unit: "µs", scale: 1e6, lessIsBetter: true, peer: peer},
			{measure: oneOwner, unit: "ms", scale: 1e3, lessIsBetter: true, peer: peer},
			{measure: manyOwners, unit: "ms", scale: 1e3, lessIsBetter: true, peer: peer},
		},
	}.run(t, rounds)
	visible := o.values("Tenure", oneOwner)
	for i := range visible {
		visible[i] *= 1e3
	}
	return o.table() + "\n" + figures("Targets for directories:",
		figure{name: "a change of owner is visible everywhere", values: visible, unit: "ms", limit: new(100.0)},
		figure{name: "requests during a million lookups", values: requests, limit: new(0.0)})
}

func ownershipsOf(group tenure.Group) string { return "/tenure/v1/" + group.String() + "/ownership/" }

// reclaim claims the first partitions of a group again, with the given address.
func (w *environment) reclaim(t *testing.T, group tenure.Group, partitions int, address string) {
	t.Helper()
	won, err := w.store.Claim(t.Context(), group, "consumer-0", harness.Partitions(partitions),
		&etcdstore.ClaimOptions{Restart: true, Address: address})
	require.NoError(t, err)
	require.Len(t, won, partitions)
}

// follower waits until the first partitions of its group have the given address.
type follower func(partitions int, address string)

func followDirectory(t *testing.T, client *clientv3.Client, group tenure.Group) follower {
	t.Helper()
	d, err := balancer.OpenDirectory(t.Context(), client, group, nil)
	require.NoError(t, err)
	t.Cleanup(d.Close)
	return func(partitions int, address string) {
		for i := range partitions {
			assert.NoError(t, d.Do(t.Context(), strconv.Itoa(i), func(_ context.Context, owner balancer.Owner) error {
				if owner.Address != address {
					return balancer.ErrNotOwner
				}
				return nil
			}))
		}
	}
}

func followWatch(t *testing.T, client *clientv3.Client, group tenure.Group) follower {
	t.Helper()
	responses := client.Watch(t.Context(), ownershipsOf(group), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-responses
	return func(partitions int, _ string) {
		for response := range responses {
			if partitions -= len(response.Events); partitions <= 0 {
				return
			}
		}
	}
}

// spread claims partitions and returns the seconds until all followers have seen the claims.
func (w *environment) spread(t *testing.T, group tenure.Group, partitions int, followers []follower) float64 {
	t.Helper()
	w.groups++
	address := fmt.Sprintf("server-%d:80", w.groups)
	var started, following sync.WaitGroup
	started.Add(len(followers))
	for _, follow := range followers {
		following.Go(func() {
			started.Done()
			follow(partitions, address)
		})
	}
	started.Wait()
	return seconds(func() {
		w.reclaim(t, group, partitions, address)
		following.Wait()
	})
}

// lookups performs a million lookups in a new directory, and returns the seconds per lookup and the number of requests
// sent.
func (w *environment) lookups(t *testing.T, group tenure.Group) (each, requests float64) {
	t.Helper()
	var sent atomic.Int64
	client := etcdtest.NewClient(t, w.endpoints, func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			sent.Add(1)
			return invoke(ctx, method, request, reply, conn, options...)
		}))
	})
	d, err := balancer.OpenDirectory(t.Context(), client, group, nil)
	require.NoError(t, err)
	defer d.Close()
	require.Positive(t, sent.Swap(0))
	const times = 1_000_000
	ids, found := harness.Partitions(directoryPartitions), 0
	took := seconds(func() {
		for i := range times {
			if _, owned := d.Owner(ids[i%len(ids)]); owned {
				found++
			}
		}
	})
	require.Equal(t, times, found)
	return took / times, float64(sent.Load())
}
