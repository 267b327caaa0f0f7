//go:build integration

package exactlyonce

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
)

// A drain waits only for the calls that have a transaction. If it also waited for those that queue for a connection, it
// would last as long as all of them in a row.
func TestDrain_WaitingCallsAreHandedBack(t *testing.T) {
	members := map[string]func(d *drain) (member, error){"consumer": (*drain).newConsumer, "job": (*drain).newJob}

	forEachClient(t, func(t *testing.T, c client) {
		for name, newMember := range members {
			t.Run(name, func(t *testing.T) {
				d := newDrain(t, c)

				// One call has the only unit of the pool's budget, and three others wait for it.
				shutDown, awaitExit := d.start(newMember)
				d.awaitCalls(4)

				// The member shuts down, and those three stop waiting.
				shutDown()
				d.awaitCalls(1)

				// The first call commits. The others have neither started nor failed.
				d.inFirstCall.resume()
				_ = awaitExit() // An unfinished job returns an error.
				require.Equal(t, 1, d.countEffects())
				require.Empty(t, d.warnings.FilterMessageSnippet("failed").All())

				// The next member does their work.
				d.start(newMember)
				d.awaitEffects(4)
				d.requireEffects(4)
			})
		}
	})
}

// drain has four partitions or parts, which need one call each, and a pool with a budget for one call.
type drain struct {
	*world

	etcd        *clientv3.Client
	pool        sharedPool
	database    database
	options     balancer.Options
	warnings    *observer.ObservedLogs
	inFirstCall *breakpoint
}

// member is a consumer or a job.
type member interface {
	Run(ctx context.Context) error
}

func newDrain(t *testing.T, c client) *drain {
	t.Helper()
	w := newWorld(t, c)
	core, warnings := observer.New(zap.WarnLevel)

	d := &drain{
		world:       w,
		etcd:        w.startEtcd(),
		pool:        w.newSharedPool(2),
		options:     balancer.Options{Logger: zap.New(core), DrainTimeout: time.Hour},
		warnings:    warnings,
		inFirstCall: w.newBreakpoint(),
	}
	d.database = d.pool.open()

	return d
}

// insert is the work of a partition or part. Its ID is the effect.
func (d *drain) insert(ctx context.Context, exec execute, id string) error {
	d.inFirstCall.pause()
	return exec(ctx, `insert into effects (event) values (cast($1 as text)::int)`, id)
}

//nolint:ireturn // The test treats both kinds alike.
func (d *drain) newConsumer() (member, error) {
	stream := d.stream(map[string][]event{"0": span(0, 0), "1": span(0, 0), "2": span(0, 0), "3": span(0, 0)})
	handler := d.database.events(1, func(ctx context.Context, exec execute, events []event) error {
		return d.insert(ctx, exec, events[0].Partition.ID)
	})

	return consumer.New(d.etcd, stream, handler, &consumer.Options{Options: d.options, SkipAfter: 1})
}

//nolint:ireturn // The test treats both kinds alike.
func (d *drain) newJob() (member, error) {
	handler := d.database.steps("effects", func(ctx context.Context, exec execute, part job.Part, _ *int) (bool, error) {
		return true, d.insert(ctx, exec, part.ID)
	})

	options := &job.Options{Options: d.options, MaxAttempts: 1}
	options.Capacity = 4

	return job.New(d.etcd, d.group, balancer.Fixed("0", "1", "2", "3"), handler, options)
}

// start runs a member until shutDown is called, or the test ends.
func (d *drain) start(newMember func(*drain) (member, error)) (shutDown func(), awaitExit func() error) {
	d.t.Helper()
	m, err := newMember(d)
	require.NoError(d.t, err)

	ctx, cancel := context.WithCancel(d.t.Context())
	return cancel, d.inBackground(func() error { return m.Run(ctx) })
}

// awaitCalls waits until that many calls hold or want a unit of the budget, and only one transaction is on a record.
func (d *drain) awaitCalls(calls int) {
	d.t.Helper()
	const transactions = `select count(*) from pg_locks where locktype = 'advisory'
		and database = (select oid from pg_database where datname = current_database())`

	d.await("the expected calls are left", func() bool { return d.pool.users() == calls && d.queryInt(transactions) == 1 })
}
