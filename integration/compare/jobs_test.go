package compare_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
)

// stage is the stretch of a job that is measured.
type stage struct {
	parts    int // of the whole job
	finished int // before the stage
	measured int

	capacity int
	each     time.Duration
	syncs    bool // etcd waits for its disk
}

// work returns the function for a part, and channels that are closed when the first and the last measured one start.
func (s stage) work() (do func(), first, last chan struct{}) {
	first = make(chan struct{})
	last = make(chan struct{})

	var started atomic.Int64
	return func() {
		switch int(started.Add(1)) {
		case s.capacity:
			close(first)
		case s.capacity + s.measured:
			close(last)
		}

		<-time.After(s.each)
	}, first, last
}

// withTenure measures the rate of parts, and the milliseconds of CPU time for each, including etcd's.
func (s stage) withTenure(t *testing.T) (m measures) {
	// The subtest stops its etcd. Otherwise a small job would pay for collecting the heap of a large one.
	t.Run("tenure", func(t *testing.T) {
		ids := make([]string, s.parts)
		for i := range ids {
			ids[i] = fmt.Sprintf("%06d", i)
		}

		etcd := newApart(t, func(c *embed.Config) { c.UnsafeNoFsync = !s.syncs })
		group := newLoadGroup()
		markFinished(t, etcd.client, group, ids[:s.finished])

		do, first, last := s.work()
		j, err := job.New(etcd.client, group, balancer.Fixed(ids...), job.Whole(func(context.Context, job.Part) error {
			do()
			return nil
		}), &job.Options{Capacity: s.capacity})
		require.NoError(t, err)

		defer inBackground(t, func(ctx context.Context) error {
			if err := j.Run(ctx); ctx.Err() == nil {
				return err
			}

			return nil
		})()

		await(t, first, "the job starts")
		began := time.Now()
		before := etcd.metrics(t)

		await(t, last, "the parts are done")
		took := time.Since(began)
		after := etcd.metrics(t)

		used := after.ours - before.ours + after.since(before, "process_cpu_seconds_total", "")
		m = measures{rate: float64(s.measured) / took.Seconds(), cpuTime: 1e3 * used / float64(s.measured)}
	})

	return m
}

// markFinished writes the records of finished parts, as docs/wire-format.md describes them. Running the parts would
// take minutes.
func markFinished(t *testing.T, etcd *clientv3.Client, group tenure.Group, parts []string) {
	t.Helper()
	prefix := "/tenure/v1/" + group.String()

	for some := range slices.Chunk(parts, 60) {
		var puts []clientv3.Op
		for _, id := range some {
			puts = append(puts,
				clientv3.OpPut(prefix+"/control/finished/"+id, "{}"),
				clientv3.OpPut(prefix+"/checkpoint/"+id, `{"sequence_number":0,"finished":true}`))
		}

		_, err := etcd.Txn(t.Context()).Then(puts...).Commit()
		require.NoError(t, err)
	}
}

const largeJob = 100_000

var smallJob = stage{parts: 400, measured: 390, capacity: 2, each: time.Millisecond}

// stageOf returns a stage of a job with the same parts as smallJob. progress is 0 for its start, and 1 for its end. It
// lasts several seconds, so that it includes the planner's periodic reads.
func stageOf(parts int, progress float64) stage {
	s := smallJob
	s.parts = parts
	s.measured = parts / 50
	s.finished = int(progress * float64(parts-s.measured-10))

	return s
}

func benchJobSize(t *testing.T, m mode) figures {
	parts := pick(m, largeJob, 2000)
	s := interleave(t, m.longRounds(), smallJob.withTenure,
		stageOf(parts, 0).withTenure, stageOf(parts, 0.5).withTenure, stageOf(parts, 1).withTenure)

	all := make(figures)
	for i, name := range []string{"start", "middle", "end"} {
		all[name+", rate"] = moreIsBetter(s[i+1][rate], s[0][rate])
		all[name+", CPU"] = lessIsBetter(s[i+1][cpuTime], s[0][cpuTime])
	}

	return all
}

func TestLoad_EndOfJob(t *testing.T) {
	commandToMeasure(t) // skips
	large := stageOf(largeJob, 1).withTenure(t)
	small := smallJob.withTenure(t)
	fmt.Printf("FIGURES %.1f %.1f %.1f\n", large[cpuTime], 1e3/large[rate], large[cpuTime]/small[cpuTime])
}

type riverPart struct{}

func (riverPart) Kind() string { return "part" }

// withRiver measures the rate of the same parts as river jobs. A cooldown of 0 is river's default.
func (s stage) withRiver(pool *pgxpool.Pool, cooldown time.Duration) candidate {
	return func(t *testing.T) measures {
		do, first, last := s.work()
		workers := river.NewWorkers()
		river.AddWorker(workers, river.WorkFunc(func(context.Context, *river.Job[riverPart]) error {
			do()
			return nil
		}))

		client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
			Workers:       workers,
			Queues:        map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: s.capacity}},
			FetchCooldown: cooldown,
			Logger:        slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)

		ctx := t.Context()
		_, err = client.InsertManyFast(ctx, slices.Repeat([]river.InsertManyParams{{Args: riverPart{}}}, s.parts))
		require.NoError(t, err)
		_, err = pool.Exec(ctx, "analyze river_job")
		require.NoError(t, err)

		require.NoError(t, client.Start(ctx))
		await(t, first, "the queue starts")
		took := seconds(func() { await(t, last, "the jobs are done") })
		require.NoError(t, client.Stop(ctx))

		_, err = pool.Exec(ctx, "truncate river_job")
		require.NoError(t, err)

		return measures{rate: float64(s.measured) / took}
	}
}

// newRiverPool returns a pool for a Postgres with river's tables, which does not wait for its disk.
func newRiverPool(t *testing.T) *pgxpool.Pool {
	t.Helper()

	pool := newPool(t, 8, 0)
	migrator, err := rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	_, err = migrator.Migrate(t.Context(), rivermigrate.DirectionUp, nil)
	require.NoError(t, err)

	return pool
}

func largeStage(m mode) stage {
	return stage{parts: pick(m, largeJob, 400), measured: pick(m, 304, 32), capacity: 8, each: 20 * time.Millisecond}
}

func benchRiver(t *testing.T, m mode) figures {
	pool := newRiverPool(t)

	all := make(figures)
	for name, of := range map[string]stage{
		"large": largeStage(m),
		"wide":  {parts: 3200, measured: pick(m, 3000, 400), capacity: 200, each: 100 * time.Millisecond},
		"short": {parts: 102, measured: pick(m, 100, 10), capacity: 2, each: time.Millisecond},
	} {
		s := interleave(t, m.rounds(), of.withTenure, of.withRiver(pool, 0), of.withRiver(pool, time.Millisecond))
		all[name+", defaults"] = moreIsBetter(s[0][rate], s[1][rate])
		all[name+", tuned"] = moreIsBetter(s[0][rate], s[2][rate])
	}

	return all
}

// benchRiverOnDisk compares with the tuned river while both servers sync their logs.
func benchRiverOnDisk(t *testing.T, m mode) figures {
	pool := newRiverPool(t)
	for _, statement := range []string{"alter system set fsync = on", "select pg_reload_conf()"} {
		_, err := pool.Exec(t.Context(), statement)
		require.NoError(t, err)
	}

	require.Eventually(t, func() bool {
		var fsync string
		return pool.QueryRow(t.Context(), "show fsync").Scan(&fsync) == nil && fsync == "on"
	}, time.Minute, 10*time.Millisecond)

	all := figures{"write": alone(timeSyncedPuts(t)...)}
	for name, of := range map[string]stage{
		"large":  largeStage(m),
		"single": {parts: 302, measured: pick(m, 300, 10), capacity: 1},
	} {
		of.syncs = true
		s := interleave(t, m.rounds(), of.withTenure, of.withRiver(pool, time.Millisecond))
		all[name] = moreIsBetter(s[0][rate], s[1][rate])
	}

	return all
}

// timeSyncedPuts returns the milliseconds that single puts take on an etcd that syncs.
func timeSyncedPuts(t *testing.T) []float64 {
	t.Helper()
	etcd := newApart(t)

	took := make([]float64, 200)
	for i := range took {
		took[i] = 1e3 * seconds(func() {
			_, err := etcd.client.Put(t.Context(), "key", checkpointValue)
			require.NoError(t, err)
		})
	}

	return took
}
