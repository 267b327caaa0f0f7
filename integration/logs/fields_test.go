package logs

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
)

var group = tenure.NewGroup("orders", "billing")

func TestMember_LogsEachFieldOnce(t *testing.T) {
	requireFieldsOnce(t, func(etcd *clientv3.Client, options balancer.Options) (program, error) {
		handler := func(ctx context.Context, p *balancer.Partition) error {
			p.Mark(tenure.At(7))
			<-ctx.Done()

			return nil
		}

		return balancer.New(etcd, group, balancer.Fixed("0"), handler, &options)
	})
}

func TestConsumer_LogsEachFieldOnce(t *testing.T) {
	requireFieldsOnce(t, func(etcd *clientv3.Client, options balancer.Options) (program, error) {
		stream := consumertest.NewStream[string](group, 1)
		stream.Append("0", "order")
		handler := consumer.Each(func(context.Context, consumer.Event[string]) error { return nil })

		return consumer.New(etcd, stream, handler, &consumer.Options{Options: options})
	})
}

func TestJob_LogsEachFieldOnce(t *testing.T) {
	requireFieldsOnce(t, func(etcd *clientv3.Client, options balancer.Options) (program, error) {
		// One part is done, which gives the job a checkpoint, and the other is still running.
		handler := job.Whole(func(ctx context.Context, part job.Part) error {
			if part.ID == "long" {
				<-ctx.Done()
			}

			return ctx.Err()
		})

		return job.New(etcd, group, balancer.Fixed("long", "short"), handler, &job.Options{Options: options})
	})
}

type program interface {
	Run(ctx context.Context) error
}

// requireFieldsOnce runs a program while etcd loses its data, and checks its log at all levels.
func requireFieldsOnce(t *testing.T, create func(*clientv3.Client, balancer.Options) (program, error)) {
	t.Helper()
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		// Only its lower revision shows that etcd has come back empty.
		etcd := etcdsim.New(t, 1)
		empty := etcd.Snapshot()
		etcd.RestoreWithBump(empty, 100_000)

		client, _ := etcd.Client()
		core, logs := observer.New(zap.DebugLevel)
		created, err := create(client, balancer.Options{
			OwnerID: "alice", Logger: zap.New(core), Driver: &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)},
		})
		require.NoError(t, err)

		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() {
			if err := created.Run(ctx); ctx.Err() == nil {
				assert.NoError(t, err)
			}
		})

		// The program works, outlasts an outage, heals its group, and stops.
		synctest.Sleep(time.Minute)
		etcd.Stop()
		synctest.Sleep(15 * time.Second)
		etcd.RestoreWithBump(empty, 0)
		etcd.Start()
		synctest.Sleep(time.Minute)
		cancel()
		running.Wait()

		testkit.RequireFieldsOnce(t, logs)

		// The store names the group itself, and the lease gets both fields from the member.
		for _, message := range []string{"checkpoints put back", "lease no longer trusted"} {
			lines := logs.FilterMessageSnippet(message).All()
			require.NotEmpty(t, lines, message)
			require.Equal(t, group.String(), lines[0].ContextMap()["group"], message)
			require.Equal(t, "alice", lines[0].ContextMap()["owner"], message)
		}
	})
}
