package tenuretest_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/consumer/tenuretest"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestMain(m *testing.M) {
	testkit.RaiseParallelism()
	goleak.VerifyTestMain(m)
}

var group = tenure.NewGroup("orders", "billing")

func TestCrash_NeitherDrainsNorCheckpoints(t *testing.T) {
	t.Parallel()

	// Replica a has acknowledged an event, which no checkpoint covers yet.
	etcd := tenuretest.Start(t, nil)
	f := newFleet()
	a := etcd.Go("a", f.serve("a"))
	f.orders.Append("0", "tea")
	f.await(t, "a received tea")

	// Its handler loses the partition without being asked to flush.
	etcd.Go("b", f.serve("b"))
	etcd.WaitBalanced(group, 2)
	a.Crash()
	require.Contains(t, f.history(), "a lost the partition")
	require.NotContains(t, f.history(), "a drained")

	// Only then does b get the partition, and it repeats the event.
	f.await(t, "b received tea")
	require.Regexp(t, "a lost the partition.*b received tea", f.history())
}

func TestCrash_KeepsGrace(t *testing.T) {
	t.Parallel()

	// Two members have a grace that outlasts the timeout.
	etcd := tenuretest.Start(t, nil)
	serve := idleMember(&balancer.Options{Grace: time.Hour})
	a := etcd.Go("a", serve)
	etcd.Go("b", serve)
	etcd.WaitBalanced(group, 2)

	// Crash does not wait for the grace, and leaves it in place.
	a.Crash()
	found, err := etcd.Client().Get(t.Context(), "/tenure/v1/"+group.String()+"/grace/a")
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)

	// The replica restarts under its name.
	etcd.Go("a", serve)
	require.Len(t, etcd.WaitBalanced(group, 2)["a"], 2)
}

// Only the replica's own client is cut off. A program with another would shut down gracefully, and repeat nothing.
func TestCrash_FailsIfReplicaUsesAnotherClient(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	failing := &failingTest{TB: t}
	etcd := tenuretest.Start(failing, &tenuretest.Options{Timeout: 5 * time.Second})
	other := etcd.Client()
	a := etcd.Go("a", func(ctx context.Context, _ *clientv3.Client) error { return idleMember(nil)(ctx, other) })

	require.Contains(t, failing.reportOf(a.Crash), "its client has sent no request")
}

func TestCrash_FailsAfterStop(t *testing.T) {
	t.Parallel()

	failing := &failingTest{TB: t}
	a := tenuretest.Start(failing, nil).Go("a", idleMember(nil))
	a.Stop()

	require.Contains(t, failing.reportOf(a.Crash), `crash replica "a": it has already stopped or crashed`)
}

func TestWait_ReturnsAfterFunction(t *testing.T) {
	t.Parallel()

	// The replica writes a key and returns, unless its context is canceled first.
	etcd := tenuretest.Start(t, nil)
	a := etcd.Go("a", func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Put(ctx, "/done", "")
		return err
	})

	a.Wait()
	found, err := etcd.Client().Get(t.Context(), "/done")
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)
}

func TestStop_DrainsAndCheckpoints(t *testing.T) {
	t.Parallel()

	// Replica a has acknowledged an event. The TTL is so long that only a release can free the partition.
	etcd := tenuretest.Start(t, &tenuretest.Options{LeaseTTL: time.Hour})
	f := newFleet()
	a := etcd.Go("a", f.serve("a"))
	f.orders.Append("0", "tea")
	f.await(t, "a received tea")

	// Its successor continues after that event.
	a.Stop()
	etcd.Go("b", f.serve("b"))
	f.orders.Append("0", "milk")
	f.await(t, "b received milk")
	require.Equal(t, "a received tea; a drained; b received milk", f.history())
}

func TestWaitBalanced_WaitsForRebalance(t *testing.T) {
	t.Parallel()

	// One member owns everything, under a prefix that only the client tells it.
	etcd := tenuretest.Start(t, &tenuretest.Options{Prefix: "/shop"})
	etcd.Go("a", idleMember(nil))
	require.Equal(t, map[string][]string{"a": {"0", "1", "2", "3"}}, etcd.WaitBalanced(group, 1))

	// It is not enough that a second one has joined.
	etcd.Go("b", idleMember(nil))
	shares := etcd.WaitBalanced(group, 2)
	require.Len(t, shares["a"], 2)
	require.Len(t, shares["b"], 2)
}

func TestWaitBalanced_ShowsGroupIfReplicaFails(t *testing.T) {
	t.Parallel()

	// One member owns everything.
	failing := &failingTest{TB: t}
	etcd := tenuretest.Start(failing, nil)
	etcd.Go("a", idleMember(nil))
	etcd.WaitBalanced(group, 1)

	// The second replica fails instead of joining.
	etcd.Go("b", func(context.Context, *clientv3.Client) error { return errors.New("no database") })
	report := failing.reportOf(func() { etcd.WaitBalanced(group, 2) })

	require.Contains(t, report, `replica "b" has failed: no database`)
	require.Contains(t, report, `is balanced among 2 members: replica "b" has failed`)
	require.Contains(t, report, `members and their partitions: map["a":["0" "1" "2" "3"]]`)
}

func TestWaitBalanced_TimesOut(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	failing := &failingTest{TB: t}
	etcd := tenuretest.Start(failing, &tenuretest.Options{Timeout: 5 * time.Second})

	report := failing.reportOf(func() { etcd.WaitBalanced(group, 1) })
	require.Contains(t, report, "under /tenure/v1 is balanced among 1 members: timed out after 5s")
}

func TestWaitBalanced_ListsGroupsIfNameIsWrong(t *testing.T) {
	t.Parallel()

	// A member has joined its group.
	failing := &failingTest{TB: t}
	etcd := tenuretest.Start(failing, nil)
	etcd.Go("a", idleMember(nil))
	etcd.WaitBalanced(group, 1)

	// The test swaps the names. A replica that fails ends the wait before its timeout.
	etcd.Go("b", func(context.Context, *clientv3.Client) error { return errors.New("no database") })
	report := failing.reportOf(func() { etcd.WaitBalanced(tenure.NewGroup("billing", "orders"), 1) })

	require.Contains(t, report, `no member has joined it; the groups under that prefix are ["local/orders/billing"]`)
}

// idleMember returns a program that only owns its share of four partitions.
func idleMember(options *balancer.Options) func(context.Context, *clientv3.Client) error {
	return func(ctx context.Context, client *clientv3.Client) error {
		hold := func(ctx context.Context, _ *balancer.Partition) error {
			<-ctx.Done()
			return nil
		}

		member, err := balancer.New(client, group, balancer.Fixed("0", "1", "2", "3"), hold, options)
		if err != nil {
			return err
		}

		return member.Run(ctx)
	}
}

// journal is a list of what has happened. It is safe for concurrent use.
type journal struct {
	mu      sync.Mutex
	entries []string
}

func (j *journal) addf(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()

	j.entries = append(j.entries, fmt.Sprintf(format, args...))
}

func (j *journal) history() string {
	j.mu.Lock()
	defer j.mu.Unlock()

	return strings.Join(j.entries, "; ")
}

// fleet is the replicas of a program with a [consumer.Loop], and their stream of one partition.
type fleet struct {
	journal

	orders *consumertest.Stream[string]
}

func newFleet() *fleet { return &fleet{orders: consumertest.NewStream[string](group, 1)} }

// serve returns the program of one replica. Only a drain makes it checkpoint.
func (f *fleet) serve(name string) func(context.Context, *clientv3.Client) error {
	handler := consumer.Loop(time.Hour, func(ctx context.Context, r *consumer.Receiver[string]) error {
		for {
			events, err := r.Receive(ctx, 1)
			switch {
			case ctx.Err() != nil:
				f.addf("%s lost the partition", name)
				return err
			case err != nil:
				f.addf("%s drained", name)
				return err
			}

			events[0].Ack()
			f.addf("%s received %s", name, events[0].Value)
		}
	})

	return func(ctx context.Context, client *clientv3.Client) error {
		options := &consumer.Options{CheckpointInterval: time.Hour, Logger: zap.NewNop()}
		c, err := consumer.New(client, f.orders, handler, options)
		if err != nil {
			return err
		}

		return c.Run(ctx)
	}
}

func (f *fleet) await(t *testing.T, entry string) {
	t.Helper()

	hasHappened := func() bool { return strings.Contains(f.history(), entry) }
	require.Eventually(t, hasHappened, time.Minute, 10*time.Millisecond, entry)
}

// failingTest records failures instead of reporting them.
type failingTest struct {
	testing.TB

	failures journal
}

func (f *failingTest) Errorf(format string, args ...any) { f.failures.addf(format, args...) }

func (f *failingTest) Fatalf(format string, args ...any) {
	f.failures.addf(format, args...)
	runtime.Goexit()
}

// reportOf calls a function that may fail the test, and returns all failures so far.
func (f *failingTest) reportOf(call func()) string {
	var calling sync.WaitGroup
	calling.Go(call)
	calling.Wait()

	return f.failures.history()
}

func TestWaitBalanced_IgnoresDroppedPartitions(t *testing.T) {
	t.Parallel()

	serve := func(ids ...string) func(context.Context, *clientv3.Client) error {
		return func(ctx context.Context, client *clientv3.Client) error {
			member, err := balancer.New(client, group, balancer.Fixed(ids...),
				func(ctx context.Context, _ *balancer.Partition) error {
					<-ctx.Done()
					return nil
				}, nil)
			if err != nil {
				return err
			}

			return member.Run(ctx)
		}
	}

	etcd := tenuretest.Start(t, nil)
	old := etcd.Go("a", serve("door", "roof", "yard"))
	etcd.WaitBalanced(group, 1)
	old.Stop()

	etcd.Go("a", serve("door", "yard"))
	require.Equal(t, map[string][]string{"a": {"door", "yard"}}, etcd.WaitBalanced(group, 1))
}

func TestGo_ReportsFailureThatIsJoinedWithCancellation(t *testing.T) {
	t.Parallel()

	test := &failingTest{TB: t}
	replica := tenuretest.Start(test, nil).Go("a", func(ctx context.Context, _ *clientv3.Client) error {
		<-ctx.Done()
		return errors.Join(ctx.Err(), errors.New("flush: 40 events are lost"))
	})

	require.Contains(t, test.reportOf(replica.Stop), "40 events are lost")
}

// A replica that makes the four calls returns the error of the one that Stop has cut short.
func TestGo_AcceptsCallThatStopHasCanceled(t *testing.T) {
	t.Parallel()
	test := &failingTest{TB: t}
	etcd := tenuretest.Start(test, &tenuretest.Options{LeaseTTL: time.Minute})
	group := tenure.NewGroup("orders", "billing")

	// Most stops fall into a request, but not all.
	for range 5 {
		writing := make(chan struct{})
		replica := etcd.Go("a", func(ctx context.Context, client *clientv3.Client) error {
			store, err := etcdstore.NewCheckpointStore(ctx, client, nil)
			time.AfterFunc(20*time.Millisecond, func() { close(writing) })
			if err != nil {
				return err
			}
			defer func() { _ = store.Close(ctx) }()

			_, err = store.ClaimOwnership(ctx, []tenure.Ownership{{Group: group, PartitionID: "0", OwnerID: "a"}})
			for n := int64(0); err == nil; n++ {
				err = store.UpdateCheckpoint(ctx, tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(n)})
			}

			return err
		})

		<-writing
		require.Empty(t, test.reportOf(replica.Stop))
	}
}
