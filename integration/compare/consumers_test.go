package compare_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// The tests in this file are like those in paths_test.go, but measure whole programs. They use Tenure only through
// driver_test.go, which before.sh does not copy, so the baseline commit uses its own driver.

// hubEvent is an event of a hub.
type hubEvent = *azeventhubs.ReceivedEventData

// program is a consumer of an event hub.
type program struct {
	etcd             *clientv3.Client
	connectionString string
	group            string

	batch       int // events per call
	concurrency int
	key         func(hubEvent) string
	skipAfter   int
}

func newProgram(t *testing.T, hub hubsim.Options, batch int) program {
	t.Helper()
	commandToMeasure(t) // skips
	hub.BodySize = bodyOfRead
	return program{
		etcd: newApart(t).client, connectionString: hubsim.Start(t, hub).HubConnectionString(), group: "$Default",
		batch: batch,
	}
}

// inBackground runs a function until stop is called.
func inBackground(t *testing.T, run func(context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	return func() {
		cancel()
		require.NoError(t, <-ended)
	}
}

// printTimeOfEvents prints the microseconds per event, measured from the first event to the last.
func printTimeOfEvents(t *testing.T, events int, run func(ctx context.Context, count func()) error) {
	t.Helper()
	counted := (&reading{events: int64(events)}).count()
	defer inBackground(t, func(ctx context.Context) error { return run(ctx, func() { counted.add(1) }) })()
	fmt.Printf("FIGURES %.2f\n", 1e6/counted.rate(t)[rate])
}

func TestConsumer_HubBatches(t *testing.T) {
	const events = 100_000
	p := newProgram(t, hubsim.Options{Partitions: readPartitions, Events: events}, 300)
	printTimeOfEvents(t, events, func(ctx context.Context, count func()) error {
		return p.consume(ctx, func(hubEvent) error {
			count()
			return nil
		})
	})
}

// TestConsumer_ConcurrentKeys uses 1,000 keys in one partition, and a handler that takes 10 ms.
func TestConsumer_ConcurrentKeys(t *testing.T) {
	const events = 20_000
	p := newProgram(t, hubsim.Options{Partitions: 1, Events: events}, 1)
	p.concurrency, p.key = 64, func(e hubEvent) string { return strconv.FormatInt(e.SequenceNumber*7919%1000, 10) }
	printTimeOfEvents(t, events, func(ctx context.Context, count func()) error {
		return p.consume(ctx, func(hubEvent) error {
			<-time.After(10 * time.Millisecond)
			count()
			return nil
		})
	})
}

// TestExactlyOnce_Batches inserts a row for each event, in transactions of up to 100.
func TestExactlyOnce_Batches(t *testing.T) {
	const events = 30_000
	applyEvents(t, newProgram(t, hubsim.Options{Partitions: readPartitions, Events: events}, 100), events)
}

// TestExactlyOnce_ConcurrentEvents uses 1,000 keys in one partition, and 16 concurrent transactions of one event each.
func TestExactlyOnce_ConcurrentEvents(t *testing.T) { applyConcurrently(t, 15_000, 1) }

// TestExactlyOnce_ConcurrentBatches is the same with transactions of up to 100 events.
func TestExactlyOnce_ConcurrentBatches(t *testing.T) { applyConcurrently(t, 30_000, 100) }

func applyConcurrently(t *testing.T, events, batch int) {
	t.Helper()
	p := newProgram(t, hubsim.Options{Partitions: 1, Events: events}, batch)
	p.concurrency, p.key = 16, func(e hubEvent) string { return strconv.FormatInt(e.SequenceNumber*7919%1000, 10) }
	applyEvents(t, p, events)
}

func applyEvents(t *testing.T, p program, events int) {
	t.Helper()
	server, err := pgtest.New()
	require.NoError(t, err)
	defer func() { require.NoError(t, server.Close()) }()
	pool, err := pgxpool.New(t.Context(), server.URL("postgres")+"&pool_max_conns="+strconv.Itoa(max(4, p.concurrency+1)))
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(t.Context(), `create table effects (event bigint)`)
	require.NoError(t, err)
	printTimeOfEvents(t, events, func(ctx context.Context, count func()) error {
		return p.apply(ctx, pool, func(ctx context.Context, tx pgx.Tx, e hubEvent) error {
			defer count()
			_, err := tx.Exec(ctx, `insert into effects values ($1)`, e.SequenceNumber)
			return err
		})
	})
}

// TestConsumer_PoisonEvents consumes 8 partitions for a minute and prints the milliseconds per event. One event in 100
// always fails, and is skipped after three attempts.
func TestConsumer_PoisonEvents(t *testing.T) {
	const partitions, length = 8, time.Minute
	p := newProgram(t, hubsim.Options{Partitions: partitions, Events: 40_000}, 1)
	p.skipAfter = 3
	var processed atomic.Int64
	defer inBackground(t, func(ctx context.Context) error {
		return p.consume(ctx, func(e hubEvent) error {
			if e.SequenceNumber%100 == 99 {
				return errors.New("poison")
			}
			processed.Add(1)
			return nil
		})
	})()
	<-time.After(length)
	fmt.Printf("FIGURES %.2f\n", length.Seconds()*1e3/float64(processed.Load()))
}

// TestGroup_PlainHandlerPositions prints etcd's CPU usage in percent and its Raft entries per second. 10 members run 50
// handlers each. Each handler records a new position every 5 s, at a random phase.
func TestGroup_PlainHandlerPositions(t *testing.T) {
	commandToMeasure(t) // skips
	const members, interval, length = 10, 5 * time.Second, 20 * time.Second
	partitions := make([]string, 50*members)
	for i := range partitions {
		partitions[i] = strconv.Itoa(i)
	}
	handle := func(stop <-chan struct{}, record func(position int64)) {
		for n, timer := int64(0), time.NewTimer(rand.N(interval)); ; n++ {
			select {
			case <-stop:
				return
			case <-timer.C:
				timer.Reset(interval)
				record(n)
			}
		}
	}
	a := newApart(t)
	clients := make([]*clientv3.Client, members)
	for i := range clients {
		clients[i] = etcdtest.NewClient(t, a.endpoints)
	}
	defer inBackground(t, func(ctx context.Context) error {
		var running errgroup.Group
		for i, client := range clients {
			running.Go(func() error { return runPlain(ctx, client, strconv.Itoa(i), partitions, handle) })
		}
		return running.Wait()
	})()
	awaitEven(t, a.client, len(partitions), members)
	<-time.After(interval)
	before := a.metrics(t)
	<-time.After(length)
	after := a.metrics(t)
	stored, err := a.client.Get(t.Context(), "/tenure/v1/bench.example/scale/bench/checkpoint/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, stored.Kvs, len(partitions))
	for _, kv := range stored.Kvs {
		require.GreaterOrEqual(t, kv.Version, int64(length/interval)-1, "checkpoints of %s", kv.Key)
	}
	seconds := after.at.Sub(before.at).Seconds()
	fmt.Printf("FIGURES %.2f %.1f\n", 100*after.since(before, "process_cpu_seconds_total", "")/seconds,
		after.since(before, "etcd_server_proposals_committed_total", "")/seconds)
}
