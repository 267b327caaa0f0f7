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
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/balancer/exactlyonce"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/pgtest"
)

const aboutExactlyOnce = "A function inserts one row per event. A consumer calls it in a transaction that also " +
	"records the event. The baseline calls the same function in a plain pgx transaction. Postgres runs on the same " +
	"machine and does not wait for disk writes."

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

// exactlyOnce compares transactions that record their events with plain transactions, at a concurrency of calls.
func exactlyOnce(t *testing.T, calls int, delay, turn time.Duration, target float64) comparison {
	t.Helper()
	pool := newPool(t, calls+1, delay)
	db, err := exactlyonce.Pgx(t.Context(), pool)
	require.NoError(t, err)

	insert := func(ctx context.Context, tx pgx.Tx, event int64) error {
		_, err := tx.Exec(ctx, `insert into effects values ($1, $2)`, event, "2026-05-04")
		return err
	}
	var latest atomic.Int64
	measure := func(t *testing.T, handle func(ctx context.Context, event int64) error) measures {
		t.Helper()
		var handled atomic.Int64
		var all sync.WaitGroup
		began := time.Now()
		for range calls {
			all.Go(func() {
				for time.Since(began) < turn {
					if err := handle(t.Context(), latest.Add(1)); err != nil {
						t.Error(err)
						return
					}
					handled.Add(1)
				}
			})
		}
		all.Wait()
		return measures{rate: float64(handled.Load()) / time.Since(began).Seconds()}
	}
	etcd := etcdtest.Start(t).Client(t)
	name := fmt.Sprintf("Exactly once in Postgres, %d calls at a time", calls)
	if calls == 1 {
		name = "Exactly once in Postgres, one call at a time"
	}
	about := aboutExactlyOnce
	if delay > 0 {
		name += fmt.Sprintf(", %v round-trip time", delay)
		about += " The record's statement is sent together with BEGIN, so both need three round trips."
	}
	const plain = "a plain transaction"
	return comparison{
		name: name, about: about,
		candidates: []candidate{{"Tenure", func(t *testing.T) measures {
			var applied atomic.Int64
			started := make(chan struct{})
			handler := exactlyonce.Events(db, "effects", 1, 0,
				func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
					if applied.Add(1) == 1 {
						close(started)
					}
					return insert(ctx, tx, events[0].Value)
				})
			stream := consumer.Poll(groupOf(fmt.Sprint("turn-", latest.Add(1))), balancer.Fixed("0"), time.Second, endless)
			c, err := consumer.New(etcd, stream, handler, &consumer.Options{Concurrency: calls})
			require.NoError(t, err)
			defer inBackground(t, c.Run)()
			<-started
			began := time.Now()
			<-time.After(turn)
			return measures{rate: float64(applied.Load()) / time.Since(began).Seconds()}
		}}, {plain, func(t *testing.T) measures {
			return measure(t, func(ctx context.Context, event int64) error {
				return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return insert(ctx, tx, event) })
			})
		}}},
		rows: []row{{measure: rate, unit: "events per second", scale: 1, peer: plain, target: target}},
	}
}

// batchesExactlyOnce compares two ways in which a function can send the statements for a batch.
func batchesExactlyOnce(t *testing.T, turn time.Duration) comparison {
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
	measure := func(apply function) func(t *testing.T) measures {
		return func(t *testing.T) measures {
			var began time.Time
			var applied int
			result := make(chan measures, 1)
			report := sync.OnceFunc(func() { result <- measures{rate: float64(applied) / time.Since(began).Seconds()} })

			handler := exactlyonce.Events(db, "effects", 100, 5*time.Millisecond,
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
			stream := consumer.Poll(groupOf(fmt.Sprint("turn-", rand.Int64())), balancer.Fixed("0"), time.Second, endless)
			c, err := consumer.New(etcd, stream, handler, nil)
			require.NoError(t, err)

			defer inBackground(t, c.Run)()
			return <-result
		}
	}

	const peer = "tx.Exec for each event"
	return comparison{
		name: "Exactly once in Postgres, a backlog in batches of 100, 1ms round-trip time",
		about: "The function sends its inserts in one pgx.Batch, as examples/orders does: 3 round trips per transaction. " +
			"The baseline is the same consumer with a function that calls tx.Exec for each event: 102 round trips.",
		candidates: []candidate{{"Tenure", measure(inOneBatch)}, {peer, measure(oneByOne)}},
		rows:       []row{{measure: rate, unit: "events per second", scale: 1, peer: peer, target: 8}},
	}
}

// endless fetches the next events of a stream that never runs out.
func endless(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int64], _ error) {
	for n := after.SequenceNumber() + 1; len(page.Events) < 500; n++ {
		page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n)})
	}
	return page, nil
}

// afterGaps compares the startup time of a partition with many gaps in its sequence numbers to that of a new partition.
func afterGaps(t *testing.T, gaps int64) comparison {
	t.Helper()
	server, err := pgtest.New()
	if errors.Is(err, pgtest.ErrNone) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	pool, err := pgxpool.New(t.Context(), server.URL("postgres"))
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := exactlyonce.Pgx(t.Context(), pool)
	require.NoError(t, err)
	etcd := etcdtest.Start(t).Client(t)

	// consume applies the even sequence numbers up to last, and returns the time from the claim to the last call.
	consume := func(t *testing.T, group string, last int64) measures {
		t.Helper()
		stream := consumer.Poll(groupOf(group), balancer.Fixed("0"), time.Second,
			func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int64], _ error) {
				for n := (after.SequenceNumber() + 2) / 2 * 2; n <= last && len(page.Events) < 500; n += 2 {
					page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n)})
				}
				return page, nil
			})
		var claimed atomic.Pointer[time.Time]
		called := make(chan time.Time, 1)
		handler := exactlyonce.Events(db, "effects", 100, 0,
			func(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
				_, err := tx.Exec(ctx, `select 1`)
				if err == nil && events[len(events)-1].Value == last {
					called <- time.Now()
				}
				return err
			})
		c, err := consumer.New(etcd, stream, handler, &consumer.Options{Options: balancer.Options{
			Logger: zap.NewNop(),
			OnEvent: func(e balancer.Event) {
				if e.Kind == balancer.EventClaimed {
					claimed.Store(new(time.Now()))
				}
			},
		}})
		require.NoError(t, err)
		stop := inBackground(t, c.Run)
		at := <-called
		stop()
		return measures{"time": at.Sub(*claimed.Load()).Seconds()}
	}
	last := 2 * gaps
	consume(t, "gaps", last)
	const fresh = "a new partition"
	return comparison{
		name: fmt.Sprintf("Exactly once in Postgres, startup after %d gaps", gaps),
		about: "Every other sequence number in the stream is missing. Time is measured from claiming the partition until " +
			"the first statement for its next event returns. The target is at most 1.5 times as long as for a new " +
			"partition.",
		candidates: []candidate{{"Tenure", func(t *testing.T) measures {
			last += 2
			return consume(t, "gaps", last)
		}}, {fresh, func(t *testing.T) measures { return consume(t, fmt.Sprint("new-", rand.Int64()), 0) }}},
		rows: []row{{measure: "time", unit: "ms", scale: 1e3, lessIsBetter: true, peer: fresh, target: 1 / 1.5}},
	}
}

// comparisonsOfExactlyOnce returns the comparisons that are published.
func comparisonsOfExactlyOnce(t *testing.T, turn time.Duration) []comparison {
	t.Helper()
	return []comparison{
		exactlyOnce(t, 1, 0, turn, 0.95), exactlyOnce(t, 16, 0, turn, 0.85),
		exactlyOnce(t, 1, time.Millisecond, turn, 0), exactlyOnce(t, 16, time.Millisecond, turn, 0),
		batchesExactlyOnce(t, turn),
	}
}
