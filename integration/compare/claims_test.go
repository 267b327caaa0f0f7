package compare_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

// claimsInTurn is the number of repetitions per measurement for the fast candidates.
const claimsInTurn = 10

// averageClaim returns the average time to claim all partitions. release runs after each repetition and is not timed.
func averageClaim(claim, release func()) measures {
	took := 0.0
	for range claimsInTurn {
		took += seconds(claim)
		release()
	}
	return measures{duration: took / claimsInTurn}
}

// claims compares ways to claim unowned partitions.
func (w *environment) claims(t *testing.T, partitions int) comparison {
	t.Helper()
	ctx := t.Context()
	group := groupOf("claims")
	term, err := w.keeper.Term(ctx)
	require.NoError(t, err)
	keys := make([]string, partitions)
	for i := range keys {
		keys[i] = "/peer/claims/" + strconv.Itoa(i)
	}
	txn := func(i int) {
		resp, err := w.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(keys[i]), "=", 0)).
			Then(clientv3.OpPut(keys[i], record, clientv3.WithLease(term.ID()))).Commit()
		require.NoError(t, err)
		require.True(t, resp.Succeeded)
	}
	free := func() {
		_, err := w.client.Delete(ctx, "/peer/claims/", clientv3.WithPrefix())
		require.NoError(t, err)
	}
	session, err := concurrency.NewSession(w.client, concurrency.WithTTL(60))
	require.NoError(t, err)
	t.Cleanup(func() { _ = session.Close() })

	const (
		row64   = "64 goroutines, one transaction each"
		inRow   = "one transaction each, sequentially"
		mutexes = "64 goroutines, concurrency.Mutex TryLock"
		blob    = "the Go BlobStore on Azurite"
	)
	c := comparison{
		name: fmt.Sprintf("Claim %d free partitions", partitions),
		about: fmt.Sprintf("All claims succeed. Releases are not timed. The times for Tenure and for 64 goroutines are "+
			"averages of %d repetitions, because etcd may still be busy with the previous candidate's writes. Azurite is a "+
			"local, in-memory emulator with no network latency, not the real service.", claimsInTurn),
		candidates: []candidate{
			{"Tenure", func(t *testing.T) measures {
				t.Helper()
				var won []*etcdstore.Claim
				return averageClaim(func() {
					won, err = w.store.Claim(ctx, group, "consumer-0", harness.Partitions(partitions), nil)
				}, func() {
					require.NoError(t, err)
					require.Len(t, won, partitions)
					require.NoError(t, w.store.Release(ctx, won...))
				})
			}},
			{inRow, func(*testing.T) measures {
				defer free()
				return measures{duration: seconds(func() {
					for i := range keys {
						txn(i)
					}
				})}
			}},
			{row64, func(*testing.T) measures { return averageClaim(func() { parallel64(partitions, txn) }, free) }},
			{mutexes, func(*testing.T) measures {
				locked := make([]*concurrency.Mutex, partitions)
				return averageClaim(func() {
					parallel64(partitions, func(i int) {
						locked[i] = concurrency.NewMutex(session, "/peer/locks/"+strconv.Itoa(i))
						require.NoError(t, locked[i].TryLock(ctx))
					})
				}, func() { parallel64(partitions, func(i int) { require.NoError(t, locked[i].Unlock(ctx)) }) })
			}},
		},
		rows: []row{
			{measure: duration, unit: "ms", scale: 1e3, lessIsBetter: true, peer: inRow, target: 20},
			{measure: duration, unit: "ms", scale: 1e3, lessIsBetter: true, peer: row64},
			{measure: duration, unit: "ms", scale: 1e3, lessIsBetter: true, peer: mutexes, target: 2},
		},
	}
	if w.blobs != nil {
		c.candidates = append(c.candidates, candidate{blob, func(t *testing.T) measures {
			t.Helper()
			return measures{duration: w.claimBlobs(t, partitions)}
		}})
		c.rows = append(c.rows, row{measure: duration, unit: "ms", scale: 1e3, lessIsBetter: true, peer: blob, target: 10})
	}
	return c
}

// claimBlobs claims partitions with the Go BlobStore. Each call uses a new group, because the blobs are never deleted.
func (w *environment) claimBlobs(t *testing.T, partitions int) float64 {
	t.Helper()
	w.blobGroups++
	claims := make([]azeventhubs.Ownership, partitions)
	for i := range claims {
		claims[i] = azeventhubs.Ownership{
			FullyQualifiedNamespace: "bench.example", EventHubName: "claims", ConsumerGroup: strconv.Itoa(w.blobGroups),
			PartitionID: strconv.Itoa(i), OwnerID: "consumer-0",
		}
	}
	return seconds(func() {
		won, err := w.blobs.ClaimOwnership(context.WithoutCancel(t.Context()), claims, nil)
		require.NoError(t, err)
		require.Len(t, won, partitions)
	})
}

// parallel64 calls do for 0 to n-1, with 64 calls at a time.
func parallel64(n int, do func(i int)) {
	var running sync.WaitGroup
	next := make(chan int)
	for range 64 {
		running.Go(func() {
			for i := range next {
				do(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	running.Wait()
}
