package compare_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

const p99 = "p99 latency"

func benchStore(t *testing.T, m mode) figures {
	w := newEnvironment(t, 1)
	claims := interleaveWarm(t, m.rounds(), w.claims, w.plainClaims)
	one := interleaveWarm(t, m.writeRounds(), w.checkpoints(t, 1, m.turn()), w.puts(1, m.turn()))
	some := interleaveWarm(t, m.writeRounds(), w.checkpoints(t, 64, m.turn()), w.puts(64, m.turn()))
	many := interleaveWarm(t, m.writeRounds(),
		w.checkpoints(t, 1024, m.turn()), w.puts(1024, m.turn()), w.packedPuts(1024, m.turn()))

	return figures{
		"claims":               lessIsBetter(claims[0][duration], claims[1][duration]),
		"1 caller":             moreIsBetter(one[0][rate], one[1][rate]),
		"1 caller, latency":    lessIsBetter(one[0][latency], one[1][latency]),
		"64 callers":           moreIsBetter(some[0][rate], some[1][rate]),
		"64 callers, p99":      lessIsBetter(some[0][p99], some[1][p99]),
		"1024 callers":         moreIsBetter(many[0][rate], many[1][rate]),
		"1024 callers, packed": moreIsBetter(many[0][rate], many[2][rate]),
	}
}

func benchThreeNodes(t *testing.T, m mode) figures {
	w := newEnvironment(t, 3)
	claims := interleaveWarm(t, m.rounds(), w.claims, w.plainClaims)
	writes := interleaveWarm(t, m.writeRounds(), w.checkpoints(t, 256, m.turn()), w.puts(256, m.turn()))

	return figures{
		"claims":      lessIsBetter(claims[0][duration], claims[1][duration]),
		"256 callers": moreIsBetter(writes[0][rate], writes[1][rate]),
	}
}

const claimedPartitions = 1024

// averageClaim returns the milliseconds that claim takes. release runs after each repetition and is not timed. It is an
// average, because etcd may still be busy with the previous candidate's writes.
func averageClaim(claim, release func()) measures {
	const repetitions = 10
	took := 0.0
	for range repetitions {
		took += seconds(claim)
		release()
	}
	return measures{duration: 1e3 * took / repetitions}
}

func (w *environment) claims(t *testing.T) measures {
	var won []*etcdstore.Claim
	var err error
	return averageClaim(func() {
		won, err = w.store.Claim(t.Context(), groupOf("claims"), "consumer-0", harness.Partitions(claimedPartitions), nil)
	}, func() {
		require.NoError(t, err)
		require.Len(t, won, claimedPartitions)
		require.NoError(t, w.store.Release(t.Context(), won...))
	})
}

// plainClaims creates each key in a separate transaction, from 64 goroutines.
func (w *environment) plainClaims(t *testing.T) measures {
	const prefix, callers = "/peer/claims/", 64
	term, err := w.keeper.Term(t.Context())
	require.NoError(t, err)

	create := func(key string) error {
		resp, err := w.client.Txn(t.Context()).If(clientv3.Compare(clientv3.ModRevision(key), "=", 0)).
			Then(clientv3.OpPut(key, checkpointValue, clientv3.WithLease(term.ID()))).Commit()
		if err == nil && !resp.Succeeded {
			return fmt.Errorf("%s exists", key)
		}
		return err
	}
	return averageClaim(func() {
		timeWrites(t, callers, claimedPartitions/callers, func(caller int, n int64) error {
			return create(prefix + strconv.FormatInt(n*callers+int64(caller), 10))
		})
	}, func() {
		_, err := w.client.Delete(t.Context(), prefix, clientv3.WithPrefix())
		require.NoError(t, err)
	})
}

// write is a caller's nth write.
type write func(ctx context.Context, caller int, n int64) error

// checkpoints claims a partition for each caller, and returns a candidate that writes their checkpoints.
func (w *environment) checkpoints(t *testing.T, callers int, turn time.Duration) candidate {
	t.Helper()
	group := groupOf(fmt.Sprint("checkpoints-", callers))
	won, err := w.store.Claim(t.Context(), group, "consumer-0", harness.Partitions(callers), nil)
	require.NoError(t, err)
	require.Len(t, won, callers)

	return writing(callers, turn, func(ctx context.Context, caller int, n int64) error {
		return won[caller].Checkpoint(ctx, tenure.At(n).WithOffset("123456789"))
	})
}

func keyOfCaller(caller int) string { return "/peer/checkpoints/" + strconv.Itoa(caller) }

func (w *environment) puts(callers int, turn time.Duration) candidate {
	return writing(callers, turn, func(ctx context.Context, caller int, _ int64) error {
		_, err := w.client.Put(ctx, keyOfCaller(caller), checkpointValue)
		return err
	})
}

// writing returns a candidate whose callers write in a loop for one turn. Each waits for a response before it writes
// again. Latencies are in milliseconds.
func writing(callers int, turn time.Duration, write write) candidate {
	return func(t *testing.T) measures {
		took := make([][]float64, callers)
		began := time.Now()
		var running errgroup.Group
		for caller := range callers {
			running.Go(func() error {
				for n := int64(0); time.Since(began) < turn; n++ {
					sent := time.Now()
					if err := write(t.Context(), caller, n); err != nil {
						return err
					}
					took[caller] = append(took[caller], 1e3*time.Since(sent).Seconds())
				}
				return nil
			})
		}
		require.NoError(t, running.Wait())
		elapsed := time.Since(began).Seconds()

		all := slices.Concat(took...)
		slices.Sort(all)
		return measures{rate: float64(len(all)) / elapsed, latency: all[len(all)/2], p99: all[len(all)*99/100]}
	}
}

type packedPut struct {
	key  string
	done chan error
}

// packedPuts batches pending puts into transactions of up to 100, with three in flight. It shows the rate that is
// possible without fences, write ordering, or the handling of lost responses.
func (w *environment) packedPuts(callers int, turn time.Duration) candidate {
	return func(t *testing.T) measures {
		pending := make(chan packedPut, callers)
		var running sync.WaitGroup
		defer running.Wait()
		defer close(pending)
		for range 3 {
			running.Go(func() {
				for first := range pending {
					w.commitPuts(t.Context(), fillBatch(first, pending))
				}
			})
		}

		return writing(callers, turn, func(_ context.Context, caller int, _ int64) error {
			put := packedPut{keyOfCaller(caller), make(chan error, 1)}
			pending <- put
			return <-put.done
		})(t)
	}
}

// fillBatch does not wait for more puts. pending stays open while the caller of first waits.
func fillBatch(first packedPut, pending <-chan packedPut) []packedPut {
	batch := []packedPut{first}
	for len(batch) < 100 {
		select {
		case next := <-pending:
			batch = append(batch, next)
		default:
			return batch
		}
	}
	return batch
}

func (w *environment) commitPuts(ctx context.Context, batch []packedPut) {
	ops := make([]clientv3.Op, len(batch))
	for i, put := range batch {
		ops[i] = clientv3.OpPut(put.key, checkpointValue)
	}

	_, err := w.client.Txn(ctx).Then(ops...).Commit()
	for _, put := range batch {
		put.done <- err
	}
}
