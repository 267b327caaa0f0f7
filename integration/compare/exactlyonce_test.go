package compare_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

func benchExactlyOnce(t *testing.T, m mode) figures {
	measure := func(candidates []candidate) figure {
		s := interleaveWarm(t, m.writeRounds(), candidates...)
		return moreIsBetter(s[0][rate], s[1][rate])
	}
	return figures{
		"1 call":         measure(exactlyOnce(t, 1, 0, m.turn())),
		"16 calls":       measure(exactlyOnce(t, 16, 0, m.turn())),
		"1 call, 1 ms":   measure(exactlyOnce(t, 1, time.Millisecond, m.turn())),
		"16 calls, 1 ms": measure(exactlyOnce(t, 16, time.Millisecond, m.turn())),
		"batches":        measure(batchesExactlyOnce(t, m.turn())),
		"size 100":       measure(exactlyOnceOfSize(t, 100, 1, 0, m.turn())),
	}
}

// delayedConn delays each response from the server to simulate a network's round-trip time.
type delayedConn struct {
	net.Conn

	delay time.Duration
	asked atomic.Bool
}

func (c *delayedConn) Write(data []byte) (int, error) {
	c.asked.Store(true)
	return c.Conn.Write(data)
}

func (c *delayedConn) Read(data []byte) (int, error) {
	n, err := c.Conn.Read(data)
	if n > 0 && c.asked.Swap(false) {
		<-time.After(c.delay)
	}
	return n, err
}

// newPool starts a Postgres server, and returns a pool whose responses are delayed.
func newPool(t *testing.T, connections int, delay time.Duration) *pgxpool.Pool {
	t.Helper()
	server, err := pgtest.New()
	if errors.Is(err, pgtest.ErrNone) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	config, err := pgxpool.ParseConfig(server.URL("postgres"))
	require.NoError(t, err)
	config.MaxConns = int32(connections)
	if delay > 0 {
		config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			return &delayedConn{Conn: conn, delay: delay}, err
		}
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)

	_, err = pool.Exec(t.Context(), `create table effects (event bigint, day date)`)
	require.NoError(t, err)
	return pool
}

// exactlyOnce returns two candidates with a concurrency of calls: transactions that record their events, and plain
// transactions.
func exactlyOnce(t *testing.T, calls int, delay, turn time.Duration) []candidate {
	t.Helper()
	return exactlyOnceOfSize(t, 1, calls, delay, turn)
}

// exactlyOnceOfSize is [exactlyOnce] with up to size events in each of Tenure's transactions. Each has its own insert.
func exactlyOnceOfSize(t *testing.T, size, calls int, delay, turn time.Duration) []candidate {
	t.Helper()
	pool := newPool(t, calls+1, delay)
	db, err := exactlyonce.Pgx(t.Context(), pool)
	require.NoError(t, err)

	insert := func(ctx context.Context, tx pgx.Tx, event int64) error {
		_, err := tx.Exec(ctx, `insert into effects values ($1, $2)`, event, "2026-05-04")
		return err
	}
	var latest atomic.Int64
	etcd := etcdtest.Start(t).Client(t)

	recorded := func(t *testing.T) measures {
		var applied atomic.Int64
		started := make(chan struct{})
		handler := exactlyonce.Events(db, size, 0,
			func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
				for _, event := range events {
					if applied.Add(1) == 1 {
						close(started)
					}

					if err := insert(ctx, tx, event.Value); err != nil {
						return err
					}
				}

				return nil
			})
		source := consumer.Source{Group: groupOf(fmt.Sprint("turn-", latest.Add(1))), Partitions: balancer.Fixed("0")}
		stream := consumer.Poll(source, time.Second, endless)
		c, err := consumer.New(etcd, stream, handler, &consumer.Options{Concurrency: calls})
		require.NoError(t, err)

		defer inBackground(t, c.Run)()
		<-started
		began := time.Now()
		<-time.After(turn)
		return measures{rate: float64(applied.Load()) / time.Since(began).Seconds()}
	}

	plain := writing(calls, turn, func(ctx context.Context, _ int, _ int64) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return insert(ctx, tx, latest.Add(1)) })
	})
	return []candidate{recorded, plain}
}

// batchesExactlyOnce returns two candidates: one sends the statements for a batch together, and the other one by one.
func batchesExactlyOnce(t *testing.T, turn time.Duration) []candidate {
	t.Helper()
	db, err := exactlyonce.Pgx(t.Context(), newPool(t, 2, time.Millisecond))
	require.NoError(t, err)
	etcd := etcdtest.Start(t).Client(t)

	const insert = `insert into effects values ($1, '2026-05-04')`
	type function = func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error
	inOneBatch := func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
		batch := &pgx.Batch{}
		for _, event := range events {
			batch.Queue(insert, event.Value)
		}
		return tx.SendBatch(ctx, batch).Close()
	}
	oneByOne := func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
		for _, event := range events {
			if _, err := tx.Exec(ctx, insert, event.Value); err != nil {
				return err
			}
		}
		return nil
	}

	// A slow batch takes a good part of the turn, so the time runs from the end of one call to the end of a later one.
	measure := func(apply function) candidate {
		return func(t *testing.T) measures {
			var began time.Time
			var applied int
			result := make(chan measures, 1)
			report := sync.OnceFunc(func() { result <- measures{rate: float64(applied) / time.Since(began).Seconds()} })

			handler := exactlyonce.Events(db, 100, 5*time.Millisecond,
				func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
					err := apply(ctx, tx, events)
					if began.IsZero() {
						began = time.Now()
						return err
					}
					if applied += len(events); time.Since(began) >= turn {
						report()
					}
					return err
				})
			source := consumer.Source{Group: groupOf(fmt.Sprint("turn-", rand.Int64())), Partitions: balancer.Fixed("0")}
			stream := consumer.Poll(source, time.Second, endless)
			c, err := consumer.New(etcd, stream, handler, nil)
			require.NoError(t, err)

			defer inBackground(t, c.Run)()
			return <-result
		}
	}

	return []candidate{measure(inOneBatch), measure(oneByOne)}
}

// endless fetches the next events of a stream that never runs out.
func endless(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int64], _ error) {
	for n := after.SequenceNumber() + 1; len(page.Events) < 500; n++ {
		page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n)})
	}
	return page, nil
}
