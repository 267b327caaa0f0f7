package compare_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

const (
	writers            = 20 // stores, each standing for one process
	partitionsOfWriter = 50
)

// startWriters starts stores that write one checkpoint per second for each of their partitions, either simultaneously
// or spread over the second.
func startWriters(together bool) startClients {
	return func(t *testing.T, a *apart, n int) (stop func()) {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		for i := range n {
			store, err := etcdstore.New(t.Context(), etcdtest.NewClient(t, a.endpoints), nil)
			require.NoError(t, err)
			t.Cleanup(func() { _ = store.Close(context.WithoutCancel(t.Context())) })
			won, err := store.Claim(t.Context(), groupOf("writer-"+strconv.Itoa(i)), "consumer-0",
				harness.Partitions(partitionsOfWriter), nil)
			require.NoError(t, err)
			require.Len(t, won, partitionsOfWriter)
			for p, o := range won {
				first := time.Duration(i) * time.Second / time.Duration(n)
				if !together {
					first = (first + time.Duration(p)*time.Second) / partitionsOfWriter
				}
				running.Go(func() {
					select {
					case <-time.After(first):
					case <-ctx.Done():
						return
					}
					next := time.Tick(time.Second)
					for sequence := int64(0); ; sequence++ {
						select {
						case <-next:
						case <-ctx.Done():
							return
						}
						err := o.Checkpoint(ctx, tenure.At(sequence))
						if ctx.Err() == nil {
							assert.NoError(t, err)
						}
					}
				})
			}
		}
		return func() {
			cancel()
			running.Wait()
		}
	}
}

// benchWriters measures the extra load on etcd when checkpoints do not share transactions.
func benchWriters(t *testing.T, m mode) figures {
	clients := func(together bool) candidate {
		return func(t *testing.T) measures {
			return measureClients(t, startWriters(together), writers, pick(m, 10*time.Second, 3*time.Second))
		}
	}

	s := interleave(t, m.longRounds(), clients(true), clients(false))
	return figures{
		"etcd":     lessIsBetter(s[0][etcdTime], s[1][etcdTime]),
		"requests": lessIsBetter(s[0][clientRequests], s[1][clientRequests]),
	}
}
