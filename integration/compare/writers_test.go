package compare_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/harness"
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

// writingTogether measures the extra load on etcd when checkpoints do not share transactions.
func writingTogether(length time.Duration) comparison {
	const spread = "spread over the second"
	measure := func(together bool) func(*testing.T) measures {
		return func(t *testing.T) measures { //nolint:thelper // It is a measurement.
			return measureClients(t, startWriters(together), writers, length)
		}
	}
	return comparison{
		name: fmt.Sprintf("Checkpoints from %d processes", writers),
		about: fmt.Sprintf("Each process writes one checkpoint per second for each of its %d partitions, either "+
			"simultaneously (the Tenure column) or spread over the second. Only checkpoints from the same process can "+
			"share a transaction.",
			partitionsOfWriter),
		candidates: []candidate{{"at the same time", measure(true)}, {spread, measure(false)}},
		rows: []row{
			{measure: etcdTime, unit: "% of a CPU", scale: 100, lessIsBetter: true, peer: spread},
			{measure: clientRequests, unit: "per second", scale: 1, lessIsBetter: true, peer: spread},
		},
	}
}
